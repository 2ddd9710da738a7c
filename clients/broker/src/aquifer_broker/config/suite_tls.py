"""TLS between the broker and the services, from the `aquifer.tls.*` keys."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from aquifer_core.config.definitions import refusal
from aquifer_rpc.settings import TlsClientSettings, TlsServerSettings

_PREFIX: Final = "aquifer."
_CA: Final = "aquifer.tls.ca.file"
_CERTIFICATE: Final = "aquifer.tls.certificate.file"
_KEY: Final = "aquifer.tls.key.file"
_NAME: Final = "aquifer.tls.server.name"


def check_tls(values: Mapping[str, Any]) -> None:
    """Checks that what was given is enough.

    Raises:
        InvalidConfigurationError: a key needs another one.
    """
    needed = {_CERTIFICATE: (_KEY, _CA), _KEY: (_CERTIFICATE,), _NAME: (_CA,)}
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


def server_tls(values: Mapping[str, Any]) -> TlsServerSettings | None:
    """TLS settings of BrokerLogService, or None. It modifies logs, so client certificates are required."""
    if not values[_CERTIFICATE]:
        return None
    return TlsServerSettings(
        certificate_file=Path(values[_CERTIFICATE]),
        key_file=Path(values[_KEY]),
        client_ca_file=Path(values[_CA]),
    )


def role_tls(values: Mapping[str, Any]) -> dict[str, str]:
    """The same TLS settings as gRPC plugin properties, without the prefix."""
    return {
        key.removeprefix(_PREFIX): values[key]
        for key in (_CA, _CERTIFICATE, _KEY, _NAME)
        if values[key]
    }


def _path(text: str | None) -> Path | None:
    return Path(text) if text else None
