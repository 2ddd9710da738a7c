"""The brokers by rack, with what each one holds."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from aquifer_core.cluster_metadata.moves import DRAINED_CONFIG
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.config.topic import is_coordinated, is_true

from aquifer_admin.cluster.lookup import hosted_topics
from aquifer_admin.moves.log_sizes import Replica, read_log_sizes, total_size
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerLoad:
    """A registered broker.

    Attributes:
        rack: its zone; None if it names none.
        address: the address of its first listener.
        state: `down` without a lease. After `aquifer brokers drain` a running broker is `draining`
            until it has no replicas, then `drained`.
        replicas, leaders: how many it has of classic and leader-based topics.
        homes: the coordinated partitions whose home it is, which means that it is named as their leader.
        log_bytes: the local logs of its classic topics; None if unknown.
    """

    broker_id: int
    rack: str | None
    address: str | None
    state: Literal["up", "down", "draining", "drained"]
    stateless: bool
    replicas: int
    leaders: int
    homes: int
    log_bytes: int | None


async def read_broker_loads(
    session: Session, snapshot: Snapshot, *, sizes: bool = True
) -> list[BrokerLoad]:
    """Returns the load of each broker, ordered by rack and id.

    With `sizes`, every broker is asked for the sizes of its logs. Otherwise no broker is called.
    """
    all_replicas = (
        (name, partition.partition, broker_id)
        for name, topic in hosted_topics(snapshot).items()
        if not is_coordinated(topic.configs)
        for partition in topic.partitions
        for broker_id in partition.replicas
    )
    return broker_loads(
        snapshot, await read_log_sizes(session, snapshot, all_replicas) if sizes else {}
    )


def broker_loads(snapshot: Snapshot, sizes: Mapping[Replica, int | None]) -> list[BrokerLoad]:
    """Returns the load of each broker, ordered by rack and id, given the known replica sizes."""
    hosted: defaultdict[int, list[Replica]] = defaultdict(list)
    leaders: Counter[int] = Counter()
    homes: Counter[int] = Counter()
    for name, topic in hosted_topics(snapshot).items():
        if is_coordinated(topic.configs):
            homes.update(partition.leader for partition in topic.partitions)
            continue
        for partition in topic.partitions:
            leaders[partition.leader] += 1
            for broker_id in partition.replicas:
                hosted[broker_id].append((name, partition.partition, broker_id))
    drained = drained_brokers(snapshot)

    def load(broker: BrokerInfo) -> BrokerLoad:
        replicas = hosted[broker.broker_id]
        state: Literal["up", "down", "draining", "drained"]
        if not broker.alive:
            state = "down"
        elif broker.broker_id in drained:
            state = "draining" if replicas else "drained"
        else:
            state = "up"
        addresses = (f"{endpoint.host}:{endpoint.port}" for endpoint in broker.endpoints)
        return BrokerLoad(
            broker_id=broker.broker_id,
            rack=broker.rack or None,
            address=next(addresses, None),
            state=state,
            stateless=broker.is_stateless,
            replicas=len(replicas),
            leaders=leaders[broker.broker_id],
            homes=homes[broker.broker_id],
            log_bytes=total_size(map(sizes.get, replicas)),
        )

    ordered = sorted(snapshot.brokers, key=lambda broker: (broker.rack, broker.broker_id))
    return list(map(load, ordered))


def drained_brokers(snapshot: Snapshot) -> frozenset[int]:
    """The brokers that `aquifer brokers drain` has marked."""
    return frozenset(
        int(name)
        for name, configs in snapshot.broker_configs.items()
        if name.isdecimal() and is_true(configs, DRAINED_CONFIG)
    )
