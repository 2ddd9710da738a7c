"""Chooses the home of a coordinated partition: its only replica and leader, which holds nothing that another broker could not fetch."""

import hashlib
from collections.abc import Collection

from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo


def homed(
    partition: PartitionInfo, topic: str, live: Collection[int], *, registered: int | None = None
) -> PartitionInfo:
    """At the live broker with the highest rendezvous weight, so that one broker's coming or going moves only its own partitions.

    A home that has just `registered` gets a new leader epoch too, because its previous process may still be running.
    """
    home = home_of(topic, partition.partition, live)
    if home == partition.leader != registered:
        return partition
    replicas = partition.replicas if home == NO_LEADER else (home,)
    return PartitionInfo(
        partition=partition.partition,
        replicas=replicas,
        isr=replicas,
        leader=home,
        leader_epoch=partition.leader_epoch + 1,
        partition_epoch=partition.partition_epoch + 1,
    )


def home_of(topic: str, number: int, live: Collection[int]) -> int:
    """NO_LEADER if no broker is alive."""

    def weight(broker_id: int) -> bytes:
        return hashlib.blake2b(f"{broker_id}/{topic}/{number}".encode(), digest_size=8).digest()

    return max(live, key=weight, default=NO_LEADER)
