"""Resolves the hosts of `max.connections.per.ip.overrides`."""

import asyncio
import socket
from collections.abc import Mapping
from typing import Final

import structlog
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.protocol.listener.admission import Admission

logger = structlog.get_logger(__name__)

_REFRESH_S: Final = 60.0
_LOOKUP_TIMEOUT_S: Final = 5.0


class AddressOverrides:
    """Keeps the per-address connection limits of an `Admission` current while `loop` runs.

    An override for an IP address applies at once, and wins over one for a host name. A name that
    cannot be resolved keeps its last addresses.
    """

    def __init__(self, admission: Admission) -> None:
        self.loop = SupervisedLoop("connection overrides", self.resolve, interval_s=_REFRESH_S)
        self._admission = admission
        # The configured connection limits, by host name and by IP address.
        self._by_name: dict[str, int] = {}
        self._by_address: dict[str, int] = {}
        # Each host name's last known IP addresses; empty until it has been resolved.
        self._resolved: dict[str, set[str]] = {}

    def configure(self, overrides: Mapping[str, int]) -> None:
        """Replaces the overrides, which are connection limits by IP address or host name.

        The loop is woken if a name still has to be resolved.
        """
        self._by_name, self._by_address = {}, {}
        for host, count in overrides.items():
            try:
                (address,) = _addresses(host, socket.AI_NUMERICHOST)
                self._by_address[address] = count
            except OSError, ValueError:  # It is not an IP address.
                self._by_name[host] = count
        self._resolved = {name: self._resolved.get(name, set()) for name in self._by_name}
        self._apply()
        if not all(self._resolved.values()):
            self.loop.wake()

    async def resolve(self) -> None:
        """Looks up the names, one at a time, so that a slow resolver occupies few threads."""
        for name in tuple(self._by_name):
            try:
                async with asyncio.timeout(_LOOKUP_TIMEOUT_S):
                    self._resolved[name] = await asyncio.to_thread(_addresses, name, 0)
            except (OSError, ValueError) as error:
                logger.warning("override_not_resolved", host=name, error=repr(error))
            self._apply()

    def _apply(self) -> None:
        named = {
            address: count
            for name, count in self._by_name.items()
            for address in self._resolved[name]
        }
        self._admission.override(named | self._by_address)


def _addresses(host: str, flags: int) -> set[str]:
    """A host's addresses, spelt as `accept` reports them. IPv4 clients never arrive on an IPv6 socket."""
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=flags)
    texts = (str(info[4][0]) for info in found)
    return {text.removeprefix("::ffff:") if "." in text else text for text in texts}
