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
    """Finds the replica that a caller on `host` means by an address, which DNS has `resolved`.

    The name of a container ends with it, so a name without addresses is taken for that of a replica that is gone.
    """
    own = [replica for replica in replicas if replica.service == service]
    found = [replica for replica in own if {address, *resolved}.intersection(replica.addresses)]
    if not found and not resolved:
        found = [replica for replica in own if replica.is_gone and not replica.is_replaced]
    found.sort(key=lambda replica: (replica.host != host, replica.is_gone, replica.reported_ago_ms))
    if found[1:] and found[0].host != host and not found[1].is_gone:
        return None  # A forwarded port on the loopback may lead to any of them.
    return next(iter(found), None)
