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
    """Returns the positive integer in a variable, or `default` if it is unset or invalid."""
    value = variable(name)
    if value.isdecimal() and int(value) > 0:
        return int(value)
    if value:
        ignore(name, "a positive integer")
    return default


def fraction(name: str, default: float) -> float:
    """Returns the number from 0 to 1 in a variable, or `default` if it is unset or invalid."""
    value = variable(name)
    with suppress(ValueError):
        if 0 <= float(value) <= 1:
            return float(value)
    if value:
        ignore(name, "a number from 0 to 1")
    return default


def setting(settings: TelemetrySettings, field: str, name: str, *, scale: int = 1) -> float:
    """Returns the setting `field` if it was set, else the variable `name`, else the field's default.

    The result is in the variable's unit. `scale` converts the setting to that unit.
    """
    own: float = getattr(settings, field) * scale
    return own if field in settings.model_fields_set else number(name, own)


def exporters(settings: TelemetrySettings, signal: Signal) -> set[str]:
    """Returns the names of a signal's exporters, out of `otlp` and `console`.

    The names come from `OTEL_TRACES_EXPORTER` or `OTEL_METRICS_EXPORTER`. A configured endpoint can
    add `otlp`. The set is empty if nothing is configured, or if `none` or `OTEL_SDK_DISABLED` turns
    the signal off.
    """
    name = f"OTEL_{signal}_EXPORTER"
    requested = {part.strip() for part in variable(name).lower().split(",")} - {""}
    if "none" in requested or variable("OTEL_SDK_DISABLED").lower() == "true":
        return set()
    supported = requested & {"otlp", "console"}
    if supported != requested:
        ignore(name, "otlp, console or none")
    # Aquifer's own endpoint always implies `otlp`. An `OTEL_*` endpoint does only as a default.
    defaults_to_otlp = not supported and bool(variable(otlp_name(signal, "ENDPOINT")))
    if settings.otlp_endpoint is not None or defaults_to_otlp:
        supported.add("otlp")
    return supported


def destination(settings: TelemetrySettings, signal: Signal) -> Destination | None:
    """Returns where a signal's OTLP exporter sends, or None if the endpoint variable is not a URL.

    Aquifer's own endpoint wins over the `OTEL_*` variables, and always uses gRPC.

    Raises:
        InvalidConfigurationError: Aquifer's own endpoint is not a URL with a port.
    """
    timeout_ms = setting(settings, "export_timeout_s", otlp_name(signal, "TIMEOUT"), scale=1000)
    timeout_s = timeout_ms / 1000
    if (url := settings.otlp_endpoint) is not None:
        if not _is_url(url) or not urlsplit(url).port:
            raise InvalidConfigurationError(
                f"invalid collector address {quotable(url)!r}; use http://host:port, or https://host:port for TLS",
                metadata={"key": "telemetry.otlp_endpoint"},
            )
        return Destination(signal=signal, url=url, is_grpc=True, timeout_s=timeout_s)
    return _destination_from_variables(signal, timeout_s)


def _destination_from_variables(signal: Signal, timeout_s: float) -> Destination | None:
    """Returns the receiver that the `OTEL_*` variables name, or None if its endpoint is not a URL."""
    protocol = variable(otlp_name(signal, "PROTOCOL")).lower() or "grpc"
    if protocol not in _DEFAULT_ENDPOINTS:
        ignore(otlp_name(signal, "PROTOCOL"), "grpc or http/protobuf")
        protocol = "http/protobuf" if protocol.startswith("http") else "grpc"
    endpoint_variable = otlp_name(signal, "ENDPOINT")
    url = variable(endpoint_variable) or _DEFAULT_ENDPOINTS[protocol]
    is_general_endpoint = signal not in endpoint_variable  # The variable is not the signal's own.
    if protocol == "grpc" and "://" not in url:
        insecure = variable(otlp_name(signal, "INSECURE")).lower() == "true"
        url = f"{'http' if insecure else 'https'}://{url}"
    elif protocol != "grpc" and is_general_endpoint:
        # Over HTTP, the general endpoint is a base URL. A signal's own endpoint is used as it is.
        url = f"{url.rstrip('/')}/v1/{signal.lower()}"
    if not _is_url(url):
        ignore(endpoint_variable, "an http:// or https:// URL")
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
