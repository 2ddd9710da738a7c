"""The replicas of the services and the broker nodes, as they report themselves to the metadata service."""

from collections.abc import Iterable, Sequence, Set
from typing import Final, NamedTuple

from aquifer_core.upgrade.level import LATEST_LEVEL

RUNNING: Final = "running"
NOT_SERVING: Final = "not serving"
STOPPED: Final = "stopped"
SILENT: Final = "silent"


class Callee(NamedTuple):
    """A replica that a caller cannot reach; see the message `UnreachablePeer`."""

    service: str
    address: str
    cause: str


class Load(NamedTuple):
    """How busy a process has been for the last 15 s, and how long it has waited; see the message `ProcessLoad`."""

    busy: float = 0.0
    store_wait_s: float = 0.0
    metadata_wait_s: float = 0.0
    database_wait_s: float = 0.0


class Replica(NamedTuple):
    """A process, or the workers that share its port; see the message `ServiceReplica`."""

    service: str
    name: str
    host: str = ""
    addresses: Sequence[str] = ()
    zone: str = ""
    state: str = RUNNING
    unreachable: Sequence[Callee] = ()
    reported_ago_ms: int = 0
    is_replaced: bool = False
    version: str = ""
    level: int = LATEST_LEVEL
    load: Load = Load()

    @property
    def address(self) -> str:
        """The address that operators see."""
        return self.addresses[0]

    @property
    def is_gone(self) -> bool:
        """Whether it no longer reports."""
        return self.state in (STOPPED, SILENT)


def replica_at(
    replicas: Iterable[Replica], service: str, address: str, resolved: Set[str], host: str = ""
) -> Replica | None:
    """Returns the replica of a service that a caller on `host` means by `address`, or None.

    `resolved` holds the addresses that DNS gives for `address`. A container's name stops resolving
    when the container ends. So an unknown name that does not resolve matches every replica that is
    gone and has not been replaced.

    Of several matches, one on the caller's host is preferred, then one that is running, then the
    one that reported last. Several running matches on other hosts are ambiguous, and give None.
    """
    of_service = [replica for replica in replicas if replica.service == service]
    matches = [
        replica for replica in of_service if {address, *resolved}.intersection(replica.addresses)
    ]
    if not matches and not resolved:
        matches = [replica for replica in of_service if replica.is_gone and not replica.is_replaced]
    matches.sort(
        key=lambda replica: (replica.host != host, replica.is_gone, replica.reported_ago_ms)
    )
    if len(matches) > 1:
        best, second_best = matches[:2]
        if best.host != host and not second_best.is_gone:
            # Several running replicas on other hosts match. A forwarded port on the loopback may
            # lead to any of them.
            return None
    return next(iter(matches), None)
