"""Keeps the clients of diskless topics within their availability zone."""

import re
from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.config.topic import DISKLESS_ENABLE, is_true
from aquifer_core.journal.logs import COORDINATED_FEATURE

from aquifer_broker.cluster.view import ClusterView

_ZONE: Final = re.compile(r"diskless_az=([^,;\s]+)")


def is_diskless(topic: TopicInfo | None) -> bool:
    """Whether new records of a topic go to WAL files."""
    return topic is not None and is_true(topic.configs, DISKLESS_ENABLE)


def zone_of(client_id: str | None) -> str | None:
    """The zone that a client names with `diskless_az=ZONE` in its `client.id`."""
    found = _ZONE.search(client_id or "")
    return found[1] if found else None


def zone_leader(view: ClusterView, partition: PartitionInfo, zone: str, listener: str) -> int:
    """The broker to present as leader: an in-sync replica in the zone, else the real leader.

    Rendezvous hashing keeps the choice stable. Diskless partitions of one leader have the same
    followers, so they go to one broker per zone, whose files then need few commit requests.
    """
    candidates = [
        broker_id
        for broker_id in partition.isr
        if (broker := view.brokers.get(broker_id)) is not None
        and broker.alive
        and broker.rack == zone
        and broker.endpoint(listener) is not None
    ]
    if not candidates or partition.leader in candidates:
        return partition.leader
    return max(candidates, key=lambda each: blake2b(b"%d/%d" % (partition.leader, each)).digest())


def brokers_by_zone(view: ClusterView, listener: str) -> dict[str, list[int]]:
    """The live brokers that can serve coordinated partitions through a listener."""
    zones: dict[str, list[int]] = {}
    for broker in view.live_brokers():
        if broker.rack and COORDINATED_FEATURE in broker.features and broker.endpoint(listener):
            zones.setdefault(broker.rack, []).append(broker.broker_id)
    return zones


def zone_broker(topic: str, partition: PartitionInfo, brokers: Sequence[int]) -> int:
    """The broker of a zone that serves a coordinated partition; the home if it is among them, or there are none.

    Rendezvous hashing spreads the partitions, and gives each one copy per zone.
    """
    if not brokers or partition.leader in brokers:
        return partition.leader
    name = f"{topic}/{partition.partition}".encode()
    return max(brokers, key=lambda each: blake2b(b"%d/%s" % (each, name), digest_size=8).digest())
