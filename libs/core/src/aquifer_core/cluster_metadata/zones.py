"""Which broker serves a diskless partition to the clients of a zone.

Brokers present the choice as the leader. The metadata service makes the same choice, and raises the
leader epoch when it changes.
"""

from collections.abc import Collection, Iterable
from hashlib import blake2b

from aquifer_core.cluster_metadata.topology import COORDINATED_FEATURE, BrokerInfo, PartitionInfo


def serving(brokers: Iterable[BrokerInfo], *, coordinated: bool) -> list[BrokerInfo]:
    """Returns the live brokers that can serve a kind of topic. Withdrawn brokers count only if all have withdrawn."""
    live = [
        broker
        for broker in brokers
        if broker.alive and (not coordinated or COORDINATED_FEATURE in broker.features)
    ]
    return [broker for broker in live if not broker.is_withdrawn] or live


def by_zone(brokers: Iterable[BrokerInfo], listener: str) -> dict[str, tuple[int, ...]]:
    """Groups the ids of the brokers that have a rack and the listener by their rack."""
    zones: dict[str, list[int]] = {}
    for broker in brokers:
        if broker.rack and broker.endpoint(listener):
            zones.setdefault(broker.rack, []).append(broker.broker_id)
    return {zone: tuple(sorted(ids)) for zone, ids in zones.items()}


def zone_broker(topic: str, partition: PartitionInfo, brokers: Collection[int]) -> int:
    """Chooses which of a zone's brokers serves a coordinated partition: its leader, if that is among them or the zone has none.

    Rendezvous hashing spreads the partitions, and has one broker in each zone follow each log.
    """
    if not brokers or partition.leader in brokers:
        return partition.leader
    name = f"{topic}/{partition.partition}".encode()
    return max(
        brokers, key=lambda broker_id: blake2b(b"%d/%s" % (broker_id, name), digest_size=8).digest()
    )


def zone_leader(partition: PartitionInfo, brokers: Collection[int]) -> int:
    """Chooses which of a zone's brokers serves a leader-based partition: an in-sync replica, or else the real leader.

    Rendezvous hashing keeps the choice stable. Diskless partitions of one leader have the same
    followers, so they go to one broker per zone, whose files then need few commit requests.
    """
    candidates = [replica for replica in partition.isr if replica in brokers]
    if not candidates or partition.leader in candidates:
        return partition.leader
    return max(
        candidates, key=lambda replica: blake2b(b"%d/%d" % (partition.leader, replica)).digest()
    )
