"""The partitions that the reconciler has yet to compare with the cluster view."""

import asyncio
from collections.abc import Callable, Iterable
from typing import NamedTuple

from aquifer_core.cluster_metadata.topology import PartitionInfo
from aquifer_core.ids import KafkaUuid, TopicIdPartition

from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.presence import Presence


class TopicKey(NamedTuple):
    """A topic id with the presence (live, or hidden in the trash) that the topic had when queued.

    The reconciler skips the entry if the topic's presence has changed since.
    """

    presence: Presence
    topic_id: KafkaUuid


type DuePartitions = dict[TopicKey, set[int] | None]
"""The numbers of the due partitions of each topic. None stands for all partitions."""


class Backlog:
    """Keeps the work for a change of the cluster in proportion to that change.

    A partition is *due* while it is queued here for the reconciler, because something about it may
    have changed. Once the reconciler has hosted a partition, the state and config that it used are
    recorded as *applied*. The reconciler skips a due partition if both are still the same.

    Attributes:
        settled: Is cleared by a change that callers may wait for, and set once nothing is due.
    """

    def __init__(self) -> None:
        self.settled = asyncio.Event()
        self._due: DuePartitions = {}
        self._applied: dict[TopicIdPartition, tuple[PartitionInfo, LogConfig]] = {}
        self._retry_listeners: list[Callable[[], None]] = []

    def on_retry(self, listener: Callable[[], None]) -> None:
        """Calls the listener after each `retry` and `retry_topic`. It must not block."""
        self._retry_listeners.append(listener)

    def add_topics(self, topics: Iterable[TopicKey]) -> None:
        """Makes all partitions of some topics due."""
        self._due |= dict.fromkeys(topics)

    def add_partitions(self, topic: TopicKey, numbers: Iterable[int]) -> None:
        """Makes some partitions of a topic due."""
        if (due := self._due.setdefault(topic, set())) is not None:
            due.update(numbers)

    def retry(self, partition: TopicIdPartition, presence: Presence) -> None:
        """Makes a partition due although the cluster view has not changed."""
        self.add_partitions(TopicKey(presence, partition.topic_id), [partition.partition])
        self._notify_retry()

    def retry_topic(self, topic: TopicKey) -> None:
        """Makes all partitions of a topic due although the cluster view has not changed."""
        self.add_topics([topic])
        self._notify_retry()

    def is_empty(self) -> bool:
        """Whether no partition is due."""
        return not self._due

    def urgent_topics(self) -> list[TopicKey]:
        """Returns the due topics for which a client may be waiting."""
        return [topic for topic in self._due if topic.presence.has_clients]

    def take(self, *, urgent_first: bool) -> DuePartitions:
        """Removes and returns the due partitions.

        With `urgent_first`, only the topics for which a client may be waiting are taken, if there
        are any. A topic that changes while the caller works on it becomes due again.
        """
        urgent = self.urgent_topics() if urgent_first else []
        topics = urgent or list(self._due)
        return {topic: self._due.pop(topic) for topic in topics}

    def is_applied(
        self, partition: TopicIdPartition, info: PartitionInfo, config: LogConfig
    ) -> bool:
        """Whether a partition is hosted as this state and this config require."""
        return self._applied.get(partition) == (info, config)

    def note_applied(
        self, partition: TopicIdPartition, info: PartitionInfo, config: LogConfig
    ) -> None:
        """Records that a partition is hosted as this state and this config require."""
        self._applied[partition] = (info, config)

    def forget_applied(self, partition: TopicIdPartition) -> None:
        """Makes sure that a partition is not skipped when it is next due. Idempotent."""
        self._applied.pop(partition, None)

    def _notify_retry(self) -> None:
        for listener in self._retry_listeners:
            listener()
