"""The keys of `server.properties` that limit connections."""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from aquifer_core.config.definitions import INT_MAX, Definition, at_least, refusal
from aquifer_core.config.kinds import non_negative_int, positive_int, string

from aquifer_broker.protocol.listener.admission import ConnectionLimits

_CONNECTIONS: Final = "max.connections"
_PER_IP: Final = "max.connections.per.ip"
_OVERRIDES: Final = "max.connections.per.ip.overrides"
_RATE: Final = "max.connection.creation.rate"
_OVERRIDE: Final = re.compile(r"(?P<host>[0-9A-Za-z%._:-]+)\s*:\s*(?P<count>[+-]?[0-9]{1,10})")
_LISTENER_KEY: Final = re.compile(
    rf"listener\.name\.(?P<listener>[a-z0-9_.-]+?)\.(?P<key>{re.escape(_CONNECTIONS)}|{re.escape(_RATE)})"
)


def _parse_overrides(text: str) -> dict[str, int] | None:
    """Parses `host:count` pairs into connection limits by host. Returns None if the text is malformed."""
    overrides = {}
    for entry in filter(None, map(str.strip, text.split(","))):
        match = _OVERRIDE.fullmatch(entry)
        if match is None or abs(int(match["count"])) > INT_MAX:
            return None
        overrides[match["host"]] = int(match["count"])
    return overrides


def _check_overrides(text: str) -> str | None:
    if _parse_overrides(text) is None:
        return "expected host:count pairs separated by commas; write IPv6 without brackets"
    return None


CONNECTION_DEFINITIONS: Final = (
    positive_int(
        _CONNECTIONS,
        INT_MAX,
        (
            "Maximum number of connections, capped at half of the process's open file limit. To "
            "limit a single listener, prefix the key with `listener.name.<listener>.`."
        ),
        dynamic=True,
    ),
    non_negative_int(
        _PER_IP,
        INT_MAX,
        (
            "Maximum number of connections from one IP address. With 0, only the addresses in "
            "`max.connections.per.ip.overrides` can connect."
        ),
        dynamic=True,
    ),
    string(
        _OVERRIDES,
        "",
        (
            "Replaces `max.connections.per.ip` for some addresses or host names, as in "
            "`app.example.com:100,10.0.0.1:200,::1:50`."
        ),
        validator=_check_overrides,
        dynamic=True,
    ),
    non_negative_int(
        _RATE,
        INT_MAX,
        (
            "Maximum number of new connections per second. Further connections wait. To limit a "
            "single listener, prefix the key with `listener.name.<listener>.`."
        ),
        dynamic=True,
    ),
)


def limited_listener(key: str) -> str | None:
    """Returns the listener's name if `key` is a per-listener connection limit, and otherwise None."""
    match = _LISTENER_KEY.fullmatch(key)
    return match["listener"].upper() if match else None


def listener_limit_definition(key: str) -> Definition | None:
    """Returns the definition of a per-listener connection limit, or None if `key` is not such a limit.

    It is the definition of the broker-wide key, except that it always allows 0.
    """
    match = _LISTENER_KEY.fullmatch(key)
    if match is None:
        return None
    shared = next(
        definition for definition in CONNECTION_DEFINITIONS if definition.name == match["key"]
    )
    return replace(shared, name=key, validator=at_least(0))


def parse_connection_limits(
    properties: Mapping[str, str], values: Mapping[str, Any]
) -> ConnectionLimits:
    """Collects the limits of the broker and its listeners.

    Raises:
        InvalidConfigurationError: A listener's value is invalid, or no address could connect.
    """
    overrides = _parse_overrides(values[_OVERRIDES]) or {}
    if values[_PER_IP] == 0 and not overrides:
        raise refusal(_PER_IP, "0", f"no client could connect; also set {_OVERRIDES}")
    connections: dict[str, int] = {}
    rates: dict[str, int] = {}
    for key, text in properties.items():
        if (listener := limited_listener(key)) and (definition := listener_limit_definition(key)):
            limits_by_listener = rates if key.endswith(_RATE) else connections
            limits_by_listener[listener] = definition.parse(text)
    return ConnectionLimits(
        connections=values[_CONNECTIONS],
        per_address=values[_PER_IP],
        overrides=overrides,
        rate=values[_RATE],
        listener_connections=connections,
        listener_rates=rates,
    )
