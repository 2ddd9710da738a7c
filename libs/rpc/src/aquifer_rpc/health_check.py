"""Checks the health of a gRPC server once and reports it in the exit code.

python -m aquifer_rpc.health_check 127.0.0.1:7100
"""

# Lets `inspect.signature` read annotations whose names only type checkers import.
from __future__ import annotations

# Containers start this every few seconds. Aquifer's client and the generated messages would double its cost.
import argparse
import asyncio
import codecs
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import grpc

from aquifer_rpc.auth.exposure import is_exposed

if TYPE_CHECKING:
    from aquifer_rpc.settings import TlsClientSettings

_CHECK: Final = "/grpc.health.v1.Health/Check"
_SERVING: Final = b"\x08\x01"
"""`HealthCheckResponse(status=SERVING)`; any other response is parsed."""

_Files = tuple[Path | None, Path | None, Path | None]
"""CA certificates, certificate and key."""


async def check(
    address: str,
    *,
    service: str = "",
    deadline_s: float = 3.0,
    tls: TlsClientSettings | None = None,
) -> str | None:
    """Returns None if the server is serving, and otherwise a one-line description of the problem.

    Args:
        address: The server's `host:port`.
        service: The full name of a service, or empty for the server as a whole.
        deadline_s: The time for connecting and for the response. There are no retries.
        tls: None for plaintext.
    """
    if tls is None:
        return await _check(address, service, deadline_s, None, None)
    files = (tls.ca_file, tls.certificate_file, tls.key_file)
    return await _check(address, service, deadline_s, files, tls.server_name)


async def _check(
    address: str, service: str, deadline_s: float, files: _Files | None, server_name: str | None
) -> str | None:
    """Sends one health check. Returns None if the server is serving, and otherwise the problem.

    `files` are the TLS files, or None for plaintext.
    """
    try:
        async with _channel(address, files, server_name) as channel:
            check_call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_CHECK)
            response = await check_call(_request(service), timeout=deadline_s)
    except grpc.aio.AioRpcError as error:
        # gRPC reports a bad TLS file only as a failed connection, so the files are checked first.
        problem = _file_problem(files) or f"{error.code().name}: {error.details()}"
    except (OSError, ValueError) as error:
        problem = _file_problem(files) or str(error)
    else:
        problem = "SERVING" if response == _SERVING else _status(response)
    return None if problem == "SERVING" else f"{address}: {problem}"


def _channel(address: str, files: _Files | None, server_name: str | None) -> grpc.aio.Channel:
    """Opens a channel for the check, with TLS if `files` names the CA, certificate and key files."""
    # With a pool of its own, the channel shares no connection with others in this process.
    options: list[tuple[str, int | str]] = [("grpc.use_local_subchannel_pool", 1)]
    if not is_exposed(address):  # An address on this machine is never reached through a proxy.
        options.append(("grpc.enable_http_proxy", 0))
    if files is None:
        return grpc.aio.insecure_channel(address, options=options)
    authorities, certificates, key = (
        None if file is None else file.read_bytes().removeprefix(codecs.BOM_UTF8) for file in files
    )
    if (certificates is None) != (key is None):
        # Given only one of the two, gRPC would abort the process.
        raise ValueError("the certificate and its key must be set together")
    if server_name is not None:
        options.append(("grpc.ssl_target_name_override", server_name))
    credentials = grpc.ssl_channel_credentials(authorities, key, certificates)
    return grpc.aio.secure_channel(address, credentials, options=options)


def _request(service: str) -> bytes:
    if not service:
        return b""
    from grpc_health.v1.health_pb2 import HealthCheckRequest  # noqa: PLC0415

    return HealthCheckRequest(service=service).SerializeToString()


def _status(response: bytes) -> str:
    from grpc_health.v1.health_pb2 import HealthCheckResponse  # noqa: PLC0415

    return HealthCheckResponse.ServingStatus.Name(HealthCheckResponse.FromString(response).status)


def _file_problem(files: _Files | None) -> str | None:
    """Returns what is wrong with the TLS files, if anything. gRPC reports only a failed connection."""
    if files is None:
        return None
    from aquifer_core.errors import InvalidConfigurationError  # noqa: PLC0415

    from aquifer_rpc.tls.files import TlsFiles  # noqa: PLC0415

    authorities, certificates, key = files
    try:
        # The constructor loads and validates the files.
        TlsFiles(authorities=authorities, certificates=certificates, key=key, interval_s=0)
    except InvalidConfigurationError as error:
        return error.message
    return None


def main(arguments: list[str] | None = None) -> int:
    """Runs the command line, and returns the exit code: 0 if the server is serving, otherwise 1."""
    parser = argparse.ArgumentParser(prog="aquifer_rpc.health_check", description=__doc__)
    parser.add_argument("address", help="host:port")
    parser.add_argument("--service", default="", help="full name of a service; default: the server")
    parser.add_argument("--timeout", type=float, default=3.0, help="seconds")
    parser.add_argument("--ca", type=Path, help="CA certificates to trust; enables TLS")
    parser.add_argument("--certificate", type=Path, help="certificate for mTLS")
    parser.add_argument("--key", type=Path, help="private key for mTLS")
    parser.add_argument(
        "--server-name", help="name to expect in the certificate; default: the host of the address"
    )
    options = parser.parse_args(arguments)
    files = (options.ca, options.certificate, options.key)
    tls = files if any(files) else None
    problem = asyncio.run(
        _check(options.address, options.service, options.timeout, tls, options.server_name)
    )
    if problem is None:
        return 0
    from aquifer_core.text.escaping import one_line  # noqa: PLC0415

    print(one_line(problem), file=sys.stderr)  # noqa: T201
    return 1


if __name__ == "__main__":
    sys.exit(main())
