"""State that all channels of a process share: the process's zone, and the replicas that it cannot reach.

A replica here is one instance of a service.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple


class UnreachablePeer(NamedTuple):
    """A replica that has left every probe since `since_s` unanswered.

    Attributes:
        service: `storage`, `metadata`, `manager`, `coordinator` or `broker`.
        address: The `host:port` that was called. For a name with several addresses, it is one of those.
        since_s: By `time.monotonic`.
    """

    service: str
    address: str
    cause: str
    since_s: float


class Peers:
    """Collects the replicas that the channels of a process cannot reach.

    An entry ends when the replica answers, leaves its DNS name or loses its channel, so there is at
    most one for each endpoint.

    Attributes:
        zone: The zone of this process, whose replicas its channels prefer. It is empty if it is not
            known.
    """

    def __init__(self, zone: str = "") -> None:
        self.zone = zone
        self._unreachable: dict[object, UnreachablePeer] = {}
        self._unusable: dict[object, str] = {}

    def unreachable(self, min_s: float = 0.0) -> list[UnreachablePeer]:
        """Returns the replicas that have been unreachable for at least `min_s`, by service and address.

        A replica that several channels have reported appears once, with its earliest report.
        """
        cutoff_s = time.monotonic() - min_s
        oldest: dict[tuple[str, str], UnreachablePeer] = {}
        for peer in self._unreachable.values():
            if peer.since_s <= cutoff_s:
                oldest.setdefault((peer.service, peer.address), peer)
        return sorted(oldest.values())

    def outage(self, service: str) -> str | None:
        """Returns a message if a channel finds all of the service's replicas unreachable or troubled, else None."""
        if service in self._unusable.values():
            return f"no replica of the {service} service is usable"
        return None

    def stalls(self, *services: str) -> dict[str, Callable[[], str | None]]:
        """Returns one outage check per service, by name, for a server's `stalls` argument.

        The server reports an outage in its health checks, so that its callers prefer a replica that
        can still use these services.
        """
        return {f"{service} service": partial(self.outage, service) for service in services}

    def lost_all(self, channel: object, service: str) -> None:
        """Records that a channel has no usable replica."""
        self._unusable[channel] = service

    def lost(self, endpoint: object, service: str, address: str, cause: str) -> None:
        """Records that a probe got no answer. An earlier entry of the endpoint stays as it is."""
        peer = UnreachablePeer(service, address, cause, time.monotonic())
        self._unreachable.setdefault(endpoint, peer)

    def forget(self, key: object) -> None:
        """Removes the entry of an endpoint or a channel, if it has one."""
        self._unreachable.pop(key, None)
        self._unusable.pop(key, None)
