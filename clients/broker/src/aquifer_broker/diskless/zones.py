"""Keeps the clients of diskless topics within their availability zone."""

import re
from hashlib import blake2b
from typing import Final

from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.config.topic import DISKLESS_ENABLE, is_true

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
