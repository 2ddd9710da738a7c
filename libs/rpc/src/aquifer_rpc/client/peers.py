"""What the channels of one process know together: its zone, and the replicas that it cannot reach."""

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
        """Returns each replica that has been unreachable for at least `min_s`, in the order of
        services and addresses.
        """
        latest_s = time.monotonic() - min_s
        oldest: dict[tuple[str, str], UnreachablePeer] = {}
        for peer in self._unreachable.values():
            if peer.since_s <= latest_s:
                oldest.setdefault((peer.service, peer.address), peer)
        return sorted(oldest.values())

    def outage(self, service: str) -> str | None:
        """Says so if a channel finds every replica of the service unreachable or troubled; otherwise returns None."""
        if service in self._unusable.values():
            return f"no replica of the {service} service is usable"
        return None

    def stalls(self, *services: str) -> dict[str, Callable[[], str | None]]:
        """Returns the `stalls` by which a server tells its callers to prefer a replica that can use these services."""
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
