"""Replication throttles (KIP-73)."""

import asyncio
from functools import lru_cache
from typing import Literal

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.runtime.limits import TokenBucket

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.replication.partition import Partition


class ReplicationThrottle:
    """Limits the bytes per second that a broker sends to, or receives as, followers outside the ISR."""

    def __init__(
        self, side: Literal["leader", "follower"], node_id: int, view: ClusterView
    ) -> None:
        self._replicas_key = f"{side}.replication.throttled.replicas"
        self._node_id = node_id
        self._view = view
        self._bucket = TokenBucket(None, now_s=asyncio.get_running_loop().time)

    def set_rate(self, bytes_per_s: int) -> None:
        """Changes the limit; the largest 64-bit number means none."""
        self._bucket.set_rate(None if bytes_per_s == LONG_MAX else bytes_per_s)

    def applies(self, partition: Partition, follower_id: int) -> bool:
        """Whether the topic lists this broker's replica as throttled and the follower is out of sync."""
        if self._bucket.rate is None or follower_id in partition.info.isr:
            return False
        topic = self._view.topic_by_id(partition.topic_id_partition.topic_id)
        listed = topic.configs.get(self._replicas_key, "").strip() if topic is not None else ""
        return listed == "*" or (partition.info.partition, self._node_id) in _replicas(listed)

    def delay_s(self) -> float:
        """Time until throttled bytes may be transferred again."""
        return self._bucket.delay_s()

    def limit(self, size_bytes: int) -> int:
        """Caps one transfer at a second's worth."""
        return int(min(size_bytes, self._bucket.rate or size_bytes))

    def record(self, size_bytes: int) -> None:
        """Counts transferred bytes."""
        self._bucket.take(size_bytes)


@lru_cache(maxsize=1024)
def _replicas(listed: str) -> frozenset[tuple[int, int]]:
    pairs = (each.strip().partition(":") for each in listed.split(","))
    return frozenset(
        (int(partition), int(broker))
        for partition, _, broker in pairs
        if partition.isdecimal() and broker.isdecimal()
    )
