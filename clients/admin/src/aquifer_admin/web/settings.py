"""Parses and validates the command-line options of the web console."""

import ipaddress
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from aquifer_core.text.redaction import quotable

from aquifer_admin.costs.prices import DEFAULT_PRICES, Prices
from aquifer_admin.output.errors import UsageError

DEFAULT_LISTEN: Final = "127.0.0.1:7900"
TRACE_ID_FIELD: Final = "{trace_id}"

_AUTHORITY: Final = re.compile(
    r"(?:\[(?P<ipv6>[0-9a-f:.]+)\]|(?P<name>[\w-]{1,63}(?:\.[\w-]{1,63})*)\.?)(?::(?P<port>\d{1,5}))?",
    re.ASCII,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Address:
    """A host in lower case and without brackets, and a port if one was given."""

    host: str
    port: int | None

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port is None else f"{host}:{self.port}"

    @property
    def ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
        """The host as an IP address; None if it is a name."""
        try:
            return ipaddress.ip_address(self.host)
        except ValueError:
            return None


@dataclass(frozen=True, slots=True, kw_only=True)
class TraceViewer:
    """An external trace viewer, such as Jaeger. Its URL may contain the placeholder `{trace_id}`."""

    url: str

    @property
    def home(self) -> str:
        """The page to open without a trace."""
        if TRACE_ID_FIELD not in self.url:
            return self.url
        parts = urlsplit(self.url)
        return f"{parts.scheme}://{parts.netloc}/"

    def link(self, trace_id: str) -> str | None:
        """Returns the URL of a trace; None if the viewer's URL has no place for the id."""
        return self.url.replace(TRACE_ID_FIELD, trace_id) if TRACE_ID_FIELD in self.url else None


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsoleSettings:
    """Where the console listens, and what it uses besides the services.

    Attributes:
        allowed_hosts: further names that browsers may use for it.
        https: the PEM files of its certificate and key; None for plain HTTP.
        collector: `host:port` of the collector that `aquifer-standalone` embeds.
    """

    listen: Address
    allowed_hosts: frozenset[str] = frozenset()
    https: tuple[Path, Path] | None = None
    prices: Prices = DEFAULT_PRICES
    collector: str | None = None
    trace_viewer: TraceViewer | None = None


def parse_authority(text: str) -> Address | None:
    """Reads `host`, `host:port` or `[ipv6]:port`; None for anything else."""
    found = _AUTHORITY.fullmatch(text.lower())
    if found is None or int(found["port"] or 0) > 65_535:
        return None
    port = int(found["port"]) if found["port"] else None
    return Address(host=found["ipv6"] or found["name"], port=port)


def parse_address(option: str, text: str) -> Address:
    """Parses `HOST:PORT`, with or without `http://`. Raises `UsageError`."""
    address = parse_authority(text.strip().removeprefix("http://").rstrip("/"))
    if address is None or address.port is None:
        raise UsageError(
            f"invalid address {quotable(text)!r}; {option} takes HOST:PORT, such as {DEFAULT_LISTEN}"
        )
    return address


def parse_listen(text: str) -> Address:
    """Reads `--listen`, where an empty host is every interface, as in a broker's `listeners`."""
    has_no_host = re.fullmatch(r":\d+", text.strip())
    return parse_address("--listen", f"0.0.0.0{text.strip()}" if has_no_host else text)


def parse_hosts(texts: list[str]) -> frozenset[str]:
    """The names in values of `--allow-host`, each a comma-separated list. Raises `UsageError`."""
    hosts = set()
    for text in filter(None, map(str.strip, ",".join(texts).split(","))):
        if (address := parse_authority(text)) is None:
            raise UsageError(
                f"invalid host {quotable(text)!r}; --allow-host takes whole names without"
                " a scheme, such as console.example.com"
            )
        hosts.add(address.host)
    return frozenset(hosts)


def parse_viewer(text: str) -> TraceViewer:
    """Parses the URL of `--trace-viewer`.

    Raises:
        UsageError: It is not an HTTP or HTTPS URL, or it contains credentials, which the console's
            pages would reveal.
    """
    if not re.fullmatch(r"https?://[^\s/@?#{}]+([/?#]\S*)?", text) or not text.isprintable():
        raise UsageError(
            f"invalid URL {quotable(text)!r}; --trace-viewer takes an http or https URL without"
            f" credentials, such as http://jaeger:16686/trace/{TRACE_ID_FIELD}"
        )
    return TraceViewer(url=text)
