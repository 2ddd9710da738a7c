"""Parses the string properties of the gRPC plugins."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from aquifer_core.properties import Properties, refused
from aquifer_rpc.settings import GrpcClientSettings, TlsClientSettings

_ENDPOINTS: Final = "endpoints"
_DEADLINE: Final = "deadline.ms"
_STREAM_DEADLINE: Final = "stream.deadline.ms"
_MAX_ATTEMPTS: Final = "max.attempts"
_TLS_CA: Final = "tls.ca.file"
_TLS_CERTIFICATE: Final = "tls.certificate.file"
_TLS_KEY: Final = "tls.key.file"
_TLS_NAME: Final = "tls.server.name"
_TOKEN: Final = "token.file"
_TLS: Final = (_TLS_CA, _TLS_CERTIFICATE, _TLS_KEY, _TLS_NAME)
_KNOWN: Final = (_ENDPOINTS, _DEADLINE, _STREAM_DEADLINE, _MAX_ATTEMPTS, _TOKEN, *_TLS)
_MAX_INT32: Final = 2**31 - 1
_MAX_PORT: Final = 65_535


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteRoleConfig:
    """Configuration of a gRPC plugin.

    Attributes:
        endpoints: `endpoints`, addresses as host:port, separated by commas.
        deadline_s: `deadline.ms` (30000), for unary calls.
        stream_deadline_s: `stream.deadline.ms` (600000), for segment transfers.
        max_attempts: `max.attempts` (5), per call, including the first.
        tls: `tls.ca.file`, `tls.certificate.file`, `tls.key.file`, `tls.server.name`; plaintext without any.
        token_file: `token.file`, with the bearer token to send; requires TLS.
    """

    endpoints: tuple[str, ...]
    deadline_s: float
    stream_deadline_s: float
    max_attempts: int
    tls: TlsClientSettings | None
    token_file: Path | None = None

    @classmethod
    def parse(cls, configs: Mapping[str, str]) -> RemoteRoleConfig:
        """Parse a plugin's properties, without their prefix.

        Raises:
            InvalidConfigurationError: a key is unknown, `endpoints` is missing, or a value is
                invalid.
        """
        properties = Properties(configs)
        properties.refuse_unknown(_KNOWN)
        endpoints = tuple(
            part.strip() for part in configs.get(_ENDPOINTS, "").split(",") if part.strip()
        )
        if not endpoints:
            raise refused(
                _ENDPOINTS, "endpoints is missing; set it to one or more host:port addresses"
            )
        for endpoint in endpoints:
            _check_address(endpoint)
        return cls(
            endpoints=endpoints,
            deadline_s=properties.positive(_DEADLINE, 30_000, _MAX_INT32) / 1000,
            stream_deadline_s=properties.positive(_STREAM_DEADLINE, 600_000, _MAX_INT32) / 1000,
            max_attempts=properties.positive(_MAX_ATTEMPTS, 5, _MAX_INT32),
            tls=_tls(configs),
            token_file=properties.path(_TOKEN),
        )

    def client_settings(self) -> GrpcClientSettings:
        """Settings of the channel."""
        return GrpcClientSettings(
            tls=self.tls,
            token_file=self.token_file,
            deadline_s=self.deadline_s,
            max_attempts=self.max_attempts,
        )


def _check_address(text: str) -> None:
    host, _, port = text.rpartition(":")
    if not host or not port.isdecimal() or not 0 < int(port) <= _MAX_PORT:
        raise refused(_ENDPOINTS, f"endpoints={text}: expected a comma-separated list of host:port")


def _tls(configs: Mapping[str, str]) -> TlsClientSettings | None:
    """Returns the TLS settings, or None for plaintext if no property starts with `tls.`."""
    if not any(key.startswith("tls.") for key in configs):
        return None
    for given, lacking in ((_TLS_CERTIFICATE, _TLS_KEY), (_TLS_KEY, _TLS_CERTIFICATE)):
        if given in configs and lacking not in configs:
            raise refused(lacking, f"{given} and {lacking} must be set together")
    properties = Properties(configs)
    return TlsClientSettings(
        ca_file=properties.path(_TLS_CA),
        certificate_file=properties.path(_TLS_CERTIFICATE),
        key_file=properties.path(_TLS_KEY),
        server_name=configs.get(_TLS_NAME),
    )
