"""Combines Aquifer's telemetry settings with the standard `OTEL_*` variables.

An explicit setting wins over a variable, and a variable over a default. As the specification
requires, an empty variable counts as unset, and an invalid one is logged and ignored.
"""

import os
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Literal
from urllib.parse import urlsplit

import structlog
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.redaction import quotable

from aquifer_rpc.settings import TelemetrySettings

logger = structlog.get_logger(__name__)

Signal = Literal["TRACES", "METRICS"]

_DEFAULT_ENDPOINTS: Final = {
    "grpc": "http://localhost:4317",
    "http/protobuf": "http://localhost:4318",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Destination:
    """The OTLP receiver of one signal."""

    signal: Signal
    url: str
    is_grpc: bool
    timeout_s: float


def variable(name: str) -> str:
    """Return a variable's value, or an empty string."""
    return os.environ.get(name, "").strip()


def otlp_name(signal: Signal, option: str) -> str:
    """Return the variable that governs an exporter option: the signal's own if set, else the general one."""
    specific = f"OTEL_EXPORTER_OTLP_{signal}_{option}"
    return specific if variable(specific) else f"OTEL_EXPORTER_OTLP_{option}"


def number(name: str, default: float) -> float:
    """Return a variable that holds a positive integer."""
    value = variable(name)
    if value.isdecimal() and int(value) > 0:
        return int(value)
    if value:
        ignore(name, "a positive integer")
    return default


def fraction(name: str, default: float) -> float:
    """Return a variable that holds a number from 0 to 1."""
    value = variable(name)
    with suppress(ValueError):
        if 0 <= float(value) <= 1:
            return float(value)
    if value:
        ignore(name, "a number from 0 to 1")
    return default


def setting(settings: TelemetrySettings, field: str, name: str, *, scale: int = 1) -> float:
    """Return a numeric setting or the variable standing in for it, in the variable's unit (`scale`
    per unit of the setting).
    """
    own: float = getattr(settings, field) * scale
    return own if field in settings.model_fields_set else number(name, own)


def exporters(settings: TelemetrySettings, signal: Signal) -> set[str]:
    """Return which of `otlp` and `console` a signal goes to; none unless an endpoint or exporter is configured."""
    name = f"OTEL_{signal}_EXPORTER"
    chosen = {part.strip() for part in variable(name).lower().split(",")} - {""}
    if "none" in chosen or variable("OTEL_SDK_DISABLED").lower() == "true":
        return set()
    known = chosen & {"otlp", "console"}
    if known != chosen:
        ignore(name, "otlp, console or none")
    if settings.otlp_endpoint is not None or (
        not known and variable(otlp_name(signal, "ENDPOINT"))
    ):
        known.add("otlp")
    return known


def destination(settings: TelemetrySettings, signal: Signal) -> Destination | None:
    """Return where a signal's OTLP exporter sends; None if the variable is not a URL.

    Raises:
        InvalidConfigurationError: Aquifer's own endpoint is not a URL with a port.
    """
    timeout_s = (
        setting(settings, "export_timeout_s", otlp_name(signal, "TIMEOUT"), scale=1000) / 1000
    )
    if (url := settings.otlp_endpoint) is not None:
        if not _is_url(url) or not urlsplit(url).port:
            raise InvalidConfigurationError(
                f"invalid collector address {quotable(url)!r}; use http://host:port, or https://host:port for TLS",
                metadata={"key": "telemetry.otlp_endpoint"},
            )
        return Destination(signal=signal, url=url, is_grpc=True, timeout_s=timeout_s)
    protocol = variable(otlp_name(signal, "PROTOCOL")).lower() or "grpc"
    if protocol not in _DEFAULT_ENDPOINTS:
        ignore(otlp_name(signal, "PROTOCOL"), "grpc or http/protobuf")
        protocol = "http/protobuf" if protocol.startswith("http") else "grpc"
    name = otlp_name(signal, "ENDPOINT")
    url = variable(name) or _DEFAULT_ENDPOINTS[protocol]
    if protocol == "grpc" and "://" not in url:
        insecure = variable(otlp_name(signal, "INSECURE")).lower() == "true"
        url = f"{'http' if insecure else 'https'}://{url}"
    elif protocol != "grpc" and signal not in name:
        url = f"{url.rstrip('/')}/v1/{signal.lower()}"
    if not _is_url(url):
        ignore(name, "an http:// or https:// URL")
        return None
    return Destination(signal=signal, url=url, is_grpc=protocol == "grpc", timeout_s=timeout_s)


def ignore(name: str, expected: str) -> None:
    """Log that a variable is invalid."""
    logger.warning("otel_variable_ignored", variable=name, expected=expected)


def _is_url(text: str) -> bool:
    try:
        parts = urlsplit(text)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
