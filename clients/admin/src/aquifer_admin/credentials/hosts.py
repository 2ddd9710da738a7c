"""The parts of a cluster, and the hosts that run them.

A *part* is a program that a host runs, such as a service or a broker. Each has an option of
`aquifer secure` that lists its hosts.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, Self

from aquifer_core.text.redaction import quotable

from aquifer_admin.output.errors import UsageError

LOG_SERVICE_PORT: Final = 7400
INTER_BROKER_PORT: Final = 7700

_WITH_PORT: Final = re.compile(r"(?:\[(.*)\]|([^:]*))(?::([0-9]{1,5}))?", re.S)
_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
# Resolvers read a name that ends in a number as an IPv4 address.
_NAME: Final = re.compile(rf"(?:{_LABEL}\.)*(?!(?:[0-9]+|0x[0-9a-f]+)$){_LABEL}")
_MAX_NAME_LENGTH: Final = 253
_MAX_PORT: Final = 65_535


class Part(StrEnum):
    """What a host runs. The value names its option and its files."""

    METADATA = "metadata"
    STORAGE = "storage"
    MANAGER = "manager"
    COORDINATOR = "coordinator"
    BROKER = "broker"
    KAFKA = "kafka"
    REPLICA = "replica"
    ADMIN = "admin"
    CONSOLE = "console"


_DEFAULT_PORTS: Final = {
    Part.METADATA: 7200,
    Part.STORAGE: 7100,
    Part.MANAGER: 7300,
    Part.COORDINATOR: 7800,
    Part.BROKER: 9092,
    Part.KAFKA: 9092,
    Part.CONSOLE: 7900,
}
_ALSO_CALLS: Final = {
    Part.MANAGER: (Part.STORAGE,),
    Part.COORDINATOR: (Part.STORAGE,),
    Part.KAFKA: (Part.STORAGE,),
    Part.REPLICA: (Part.STORAGE, Part.MANAGER),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """Where a part runs.

    Attributes:
        name: a DNS name in lower case, or an IP address in its shortest form.
        port: None for a part that only calls others.
    """

    name: str
    port: int | None = None

    @classmethod
    def parse(cls, text: str, option: str, default_port: int | None = None) -> Self:
        """Parses `HOST`, or also `HOST:PORT` if there is a default port. IPv6 may be in brackets.

        Raises:
            UsageError: the text has another form. The message names the command's `option`.
        """
        port: str | None
        match = _WITH_PORT.fullmatch(text)
        if match:
            bracketed_name, plain_name, port = match.groups()
            name = _normalized(bracketed_name or plain_name or "")
        else:  # Such as an IPv6 address without brackets, which cannot have a port.
            name, port = _normalized(text), None
        # A port is accepted only for a part that listens, which is one with a default port.
        is_port_valid = not port or (bool(default_port) and 0 < int(port) <= _MAX_PORT)
        if not name or not is_port_valid:
            ports = "optionally with a port, as in host:7100 or [2001:db8::1]:7100"
            raise UsageError(
                f"invalid host {quotable(text)!r}; {option} takes the DNS name (in ASCII) or IP"
                f" address of a machine, {ports if default_port else 'without a port'}"
            )
        return cls(name=name, port=int(port) if port else default_port)

    @property
    def ip(self) -> IPv4Address | IPv6Address | None:
        """The address, unless the host is given by name."""
        return _ip(self.name)

    @property
    def folder_name(self) -> str:
        """The name without colons, which `scp` would misread. No DNS name has an underscore."""
        return self.name.replace(":", "_")

    def address(self, port: int | None = None) -> str:
        """Returns the address at which callers reach the part's port, or `port` if it is given."""
        name = f"[{self.name}]" if ":" in self.name else self.name
        return f"{name}:{port or self.port}" if port or self.port else name

    def listen_address(self, port: int | None = None) -> str:
        """Returns the address on which to listen for the part's port, or for `port` if it is given.

        Unless the host is a loopback address, that is every interface, because a host's public name
        or address is often not one of its own.
        """
        if self.name == "localhost" or (self.ip and self.ip.is_loopback):
            return self.address(port)
        return f"{'[::]' if ':' in self.name else '0.0.0.0'}:{port or self.port}"


LOOPBACK_HOSTS: Final = (Host(name="localhost"), Host(name="127.0.0.1"))
"""The names of a server that only its own machine calls."""


@dataclass(frozen=True, slots=True)
class Hosts:
    """The hosts of every part, in the order in which they were added."""

    by_part: Mapping[Part, tuple[Host, ...]]

    @classmethod
    def parse(cls, given: Mapping[Part, Iterable[str]]) -> Self:
        """Parses the values of each part's option, which may be comma-separated lists.

        Raises:
            UsageError: a host is invalid, or has two ports for one part.
        """
        by_part = {}
        for part in Part:
            found: dict[str, Host] = {}
            for text in split_lists(given.get(part, ())):
                host = Host.parse(text, f"--{part}", _DEFAULT_PORTS.get(part))
                if found.setdefault(host.name, host) != host:
                    raise UsageError(
                        f"--{part} names {host.name} with two ports; give each of its processes"
                        " another name or address of that machine"
                    )
            by_part[part] = tuple(found.values())
        return cls(by_part)

    def changed(self, added: Hosts, removed: Iterable[str]) -> Hosts:
        """Returns these hosts without the `removed` names, and then with the `added` hosts.

        A host that is added again gets its new port.

        Raises:
            UsageError: a removed name is unknown, or the result lacks a service that a part needs,
                or two listeners of a machine share a port.
        """
        gone = set(removed)
        if unknown := gone - self.by_name().keys():
            raise UsageError(f"--remove names {min(unknown)}, which is not one of the hosts")
        by_part = {}
        for part, hosts in self.by_part.items():
            kept = [host for host in hosts if host.name not in gone]
            by_name = {host.name: host for host in (*kept, *added.by_part[part])}
            by_part[part] = tuple(by_name.values())
        result = Hosts(by_part)
        result._check_called_parts()
        result._check_ports()
        return result

    def by_name(self) -> dict[str, dict[Part, Host]]:
        """The parts of each machine."""
        machines: dict[str, dict[Part, Host]] = {}
        for part, hosts in self.by_part.items():
            for host in hosts:
                machines.setdefault(host.name, {})[part] = host
        return machines

    def endpoints(self, part: Part) -> str:
        """The comma-separated addresses of a part; empty if no host runs it."""
        return ",".join(host.address() for host in self.by_part[part])

    def _check_called_parts(self) -> None:
        """Raises `UsageError` if no host runs the metadata service, or a service that a part calls."""
        if not self.by_part[Part.METADATA]:
            raise UsageError("every cluster has a metadata service; name its hosts with --metadata")
        for part, called in _ALSO_CALLS.items():
            for other in called:
                if self.by_part[part] and not self.by_part[other]:
                    raise UsageError(
                        f"the hosts of --{part} call the {other} service; name its hosts with --{other}"
                    )

    def _check_ports(self) -> None:
        """Raises `UsageError` if two listeners of one machine would use the same port."""
        for name, parts in self.by_name().items():
            ports = [host.port for host in parts.values() if host.port]
            ports += [LOG_SERVICE_PORT, INTER_BROKER_PORT] if Part.BROKER in parts else []
            if shared := [port for port in ports if ports.count(port) > 1]:
                raise UsageError(
                    f"two listeners of {name} would use port {shared[0]}; give one another, as HOST:PORT"
                )


def split_lists(values: Iterable[str]) -> list[str]:
    """The elements of comma-separated lists. An empty one is kept, because it is usually a script's unset variable."""
    return [text.strip() for value in values for text in value.split(",")]


def _ip(text: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(text)
    except ValueError:
        return None


def _normalized(text: str) -> str:
    """Returns the one spelling of a host, or an empty string if a certificate cannot name it."""
    if (address := _ip(text)) is not None:
        address = getattr(address, "ipv4_mapped", None) or address
        is_one_machine = not (address.is_unspecified or address.is_multicast or "%" in text)
        return str(address) if is_one_machine else ""
    name = text.lower().removesuffix(".")
    is_valid = text.isascii() and len(name) <= _MAX_NAME_LENGTH and _NAME.fullmatch(name)
    return name if is_valid else ""
