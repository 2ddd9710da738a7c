"""TLS and credentials of gRPC calls between the broker and the services."""

import difflib
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final

from aquifer_core.config.definitions import refusal
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.process.open_files import open_files_limit
from aquifer_rpc.server.protection import check_port
from aquifer_rpc.settings import (
    AuthSettings,
    GrpcClientSettings,
    GrpcServerSettings,
    TlsClientSettings,
    TlsServerSettings,
)

_MAX_CONNECTIONS: Final = 1024
_PREFIX: Final = "aquifer."
_CA: Final = "aquifer.tls.ca.file"
_CERTIFICATE: Final = "aquifer.tls.certificate.file"
_KEY: Final = "aquifer.tls.key.file"
_NAME: Final = "aquifer.tls.server.name"
_CLIENT_AUTH: Final = "aquifer.tls.client.auth"
_TOKEN: Final = "aquifer.token.file"
_IDENTITIES: Final = "aquifer.auth.identities.file"
_ENFORCE: Final = "aquifer.auth.enforce"
_SECURITY_PREFIXES: Final = ("aquifer.tls", "aquifer.token", "aquifer.auth")


def check_tls(values: Mapping[str, Any], given: Collection[str]) -> None:
    """Checks that each TLS and credential setting has the other settings that it needs to take effect.

    `values` has all settings with their defaults, and `given` the keys in the file.

    Raises:
        InvalidConfigurationError: a security key is unknown or needs another one.
    """
    _refuse_unknown_keys(values, given)
    if not values[_IDENTITIES]:
        if _IDENTITIES in given:
            raise refusal(_IDENTITIES, "", "name a file, or remove the key")
        if _ENFORCE in given:
            raise refusal(_ENFORCE, str(values[_ENFORCE]).lower(), f"also set {_IDENTITIES}")
        if values[_CLIENT_AUTH] == "none":
            raise refusal(_CLIENT_AUTH, "none", f"also set {_IDENTITIES}")
    if _CLIENT_AUTH in given and not values[_CERTIFICATE]:
        raise refusal(_CLIENT_AUTH, values[_CLIENT_AUTH], f"also set {_CERTIFICATE}")
    needed = {
        _CERTIFICATE: (_KEY, _CA),
        _KEY: (_CERTIFICATE,),
        _NAME: (_CA,),
        _TOKEN: (_CA,),
        _IDENTITIES: (_CERTIFICATE,),
    }
    for key, others in needed.items():
        for other in others:
            if values[key] and not values[other]:
                raise refusal(key, values[key], f"also set {other}")


def client_tls(values: Mapping[str, Any]) -> TlsClientSettings | None:
    """TLS settings for calling the services; None for plaintext."""
    if not values[_CA]:
        return None
    return TlsClientSettings(
        ca_file=Path(values[_CA]),
        certificate_file=_path(values[_CERTIFICATE]),
        key_file=_path(values[_KEY]),
        server_name=values[_NAME],
    )


def client_settings(values: Mapping[str, Any]) -> GrpcClientSettings:
    """Settings of a channel to a service."""
    return GrpcClientSettings(tls=client_tls(values), token_file=_path(values[_TOKEN]))


def server_settings(values: Mapping[str, Any], listen: str) -> GrpcServerSettings:
    """Returns the settings of the broker's gRPC server, BrokerLogService, which managers call."""
    tls = auth = None
    if values[_CERTIFICATE]:
        tls = TlsServerSettings(
            certificate_file=Path(values[_CERTIFICATE]),
            key_file=Path(values[_KEY]),
            client_ca_file=None if values[_CLIENT_AUTH] == "none" else Path(values[_CA]),
        )
    if values[_IDENTITIES]:
        auth = AuthSettings(identities_file=Path(values[_IDENTITIES]), enforce=values[_ENFORCE])
    # Only managers connect, so it gets a small share of the file descriptors, which are needed for
    # logs and Kafka clients.
    connections = min(_MAX_CONNECTIONS, open_files_limit() // 16)
    return GrpcServerSettings(listen=listen, tls=tls, auth=auth, max_connections=connections)


def check_log_service(values: Mapping[str, Any]) -> None:
    """Raises `InvalidConfigurationError` if BrokerLogService would serve unknown callers beyond loopback."""
    key = "aquifer.broker.log.service.listener"
    settings = server_settings(values, values[key])
    check_port(settings, key, identities_key=_IDENTITIES, enforce_key=_ENFORCE)


def role_tls(values: Mapping[str, Any]) -> dict[str, str]:
    """The TLS settings and the token file as gRPC plugin properties, without the prefix."""
    return {
        key.removeprefix(_PREFIX): values[key]
        for key in (_CA, _CERTIFICATE, _KEY, _NAME, _TOKEN)
        if values[key]
    }


def _refuse_unknown_keys(values: Mapping[str, Any], given: Collection[str]) -> None:
    for key in given:
        if key.lower().startswith(_SECURITY_PREFIXES) and key not in values:
            closest = difflib.get_close_matches(key.lower(), values, n=1, cutoff=0)[0]
            raise InvalidConfigurationError(
                f"{key} is not a setting; did you mean {closest}?", metadata={"key": key}
            )


def _path(text: str | None) -> Path | None:
    return Path(text) if text else None
