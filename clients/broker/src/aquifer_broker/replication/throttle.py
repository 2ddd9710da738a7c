"""Replication throttles: Kafka's for listed replicas (KIP-73), and one for all reassignments."""

import asyncio
from functools import lru_cache
from typing import Literal

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.runtime.limits import TokenBucket

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.replica import Replica


class TransferRate:
    """A limit of bytes per second, shared by the partitions that it applies to."""

    def __init__(self) -> None:
        self._bucket = TokenBucket(None, now_s=asyncio.get_running_loop().time)

    @property
    def is_set(self) -> bool:
        """Whether there is a limit."""
        return self._bucket.rate is not None

    def set(self, bytes_per_s: int) -> None:
        """Changes the limit; the largest 64-bit number means none."""
        self._bucket.set_rate(None if bytes_per_s == LONG_MAX else bytes_per_s)

    def delay_s(self) -> float:
        """Time until bytes may be transferred again."""
        return self._bucket.delay_s()

    def limit(self, size_bytes: int) -> int:
        """Caps one transfer at a second's worth."""
        return int(min(size_bytes, self._bucket.rate or size_bytes))

    def record(self, size_bytes: int) -> None:
        """Counts transferred bytes."""
        self._bucket.take(size_bytes)


class ReplicationThrottle:
    """Limits the bytes per second that a broker sends to, or receives as, followers outside the ISR."""

    def __init__(
        self, side: Literal["leader", "follower"], node_id: int, view: ClusterView
    ) -> None:
        self._replicas_key = f"{side}.replication.throttled.replicas"
        self._node_id = node_id
        self._view = view
        self._listed = TransferRate()
        self._reassigned = TransferRate()

    def set_rates(self, *, listed: int, reassigned: int) -> None:
        """Changes the bytes per second of listed replicas, and of the others that a reassignment is adding."""
        self._listed.set(listed)
        self._reassigned.set(reassigned)

    def rate_of(self, partition: Replica, follower_id: int) -> TransferRate | None:
        """Returns the rate limit for replicating a partition to a follower, or None if there is none.

        Members of the ISR are never throttled. The limit for replicas that the topic lists as
        throttled takes precedence over the limit for reassignments.
        """
        info = partition.info
        if follower_id in info.isr:
            return None
        if self._listed.is_set and self._is_listed(partition):
            return self._listed
        if self._reassigned.is_set and follower_id in info.adding_replicas:
            return self._reassigned
        return None

    def _is_listed(self, partition: Replica) -> bool:
        """Whether the topic lists this broker's replica as throttled."""
        topic = self._view.hosted_topic(partition.topic_id_partition.topic_id)
        listed = topic.configs.get(self._replicas_key, "").strip() if topic is not None else ""
        return listed == "*" or (partition.info.partition, self._node_id) in _replicas(listed)


@lru_cache(maxsize=1024)
def _replicas(listed: str) -> frozenset[tuple[int, int]]:
    """Parses a list such as "0:1,1:2" into pairs of partition and broker id, skipping bad items."""
    pairs = (pair.strip().partition(":") for pair in listed.split(","))
    return frozenset(
        (int(partition), int(broker))
        for partition, _, broker in pairs
        if partition.isdecimal() and broker.isdecimal()
    )
