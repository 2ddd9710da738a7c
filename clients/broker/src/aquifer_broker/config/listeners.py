"""Listeners and endpoints: `NAME://host:port`."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from aquifer_core.config.definitions import refusal

_LISTENER: Final = re.compile(
    r"(?P<name>[A-Za-z0-9_.-]+)://(?P<host>\[[^\]]*\]|[^:\[\]]*):(?P<port>\d+)"
)
PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")


@dataclass(frozen=True, slots=True, kw_only=True)
class Listener:
    """One address to listen on, or to be reached at; an empty host means all interfaces."""

    name: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.name}://{format_host_port(self.host, self.port)}"


def parse_listeners(key: str, texts: Sequence[str]) -> tuple[Listener, ...]:
    """Parses listeners.

    Raises:
        InvalidConfigurationError: malformed, or two have the same name.
    """
    listeners = tuple(_parse(key, text) for text in texts)
    names = [listener.name for listener in listeners]
    if len(set(names)) != len(names):
        raise refusal(key, ",".join(texts), "listener names must be unique")
    return listeners


def _parse(key: str, text: str) -> Listener:
    match = _LISTENER.fullmatch(text)
    if match is None or int(match["port"]) > 65_535:
        raise refusal(key, text, "expected NAME://host:port")
    return Listener(
        name=match["name"].upper(), host=match["host"].strip("[]"), port=int(match["port"])
    )


def parse_protocol_map(
    key: str, texts: Sequence[str], listeners: Sequence[Listener]
) -> dict[str, str]:
    """Returns each listener's security protocol, from the `NAME:PROTOCOL` entries in `texts`.

    A listener that is named after a protocol needs no entry.

    Raises:
        InvalidConfigurationError: An entry is malformed, or a listener has no supported protocol.
    """
    protocols = {name: name for name in PROTOCOLS}
    for text in texts:
        name, separator, protocol = map(str.strip, text.partition(":"))
        in_use = any(listener.name == name.upper() for listener in listeners)
        if not separator or (in_use and protocol.upper() not in PROTOCOLS):
            raise refusal(key, text, f"expected NAME:PROTOCOL with one of {', '.join(PROTOCOLS)}")
        protocols[name.upper()] = protocol.upper()
    for listener in listeners:
        if listener.name not in protocols:
            raise refusal(
                key, ",".join(texts), f"add {listener.name}:PLAINTEXT or {listener.name}:SSL"
            )
    return {listener.name: protocols[listener.name] for listener in listeners}


def format_host_port(host: str, port: int) -> str:
    """Returns `host:port`, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_host_port(key: str, text: str) -> tuple[str, int]:
    """Parses `host:port`.

    Raises:
        InvalidConfigurationError: malformed.
    """
    host, separator, port = text.rpartition(":")
    if not separator or not port.isdecimal() or int(port) > 65_535:
        raise refusal(key, text, "expected host:port")
    return host.strip("[]"), int(port)
