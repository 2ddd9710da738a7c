"""Keeps track of the logs whose diskless segments need periodic work, so that the others cost nothing."""

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.hosting.partition import Partition

_REVISITED: Final = 32


class ChangingLogs:
    """The hosted partitions, divided into changing and resting ones.

    A *resting* partition gets no periodic work. It becomes changing again when an offset of its log
    moves.
    """

    def __init__(self) -> None:
        self._changing: dict[TopicIdPartition, Partition] = {}
        self._unsubscribes: dict[TopicIdPartition, Callable[[], None]] = {}
        # The resting partitions that still have segments, the longest unvisited first.
        self._cached: dict[TopicIdPartition, Partition] = {}
        self._oldest_epochs: dict[TopicIdPartition, int] = {}
        self._batch_counts: dict[TopicIdPartition, int] = {}

    def __len__(self) -> int:
        return len(self._changing)

    @property
    def resting_epoch(self) -> int:
        """The oldest WAL epoch that resting logs refer to."""
        return min(self._oldest_epochs.values(), default=LONG_MAX)

    @property
    def resting_batches(self) -> int:
        """The batches that resting logs keep in memory."""
        return sum(self._batch_counts.values())

    def changing(self) -> list[Partition]:
        """The partitions that do not rest."""
        return list(self._changing.values())

    def add(self, partition: Partition) -> None:
        """Adds a partition, or ends its rest."""
        self.remove(partition.topic_id_partition)
        self._changing[partition.topic_id_partition] = partition

    def remove(self, tip: TopicIdPartition) -> None:
        """Forgets a partition. Idempotent."""
        self._changing.pop(tip, None)
        if unsubscribe := self._unsubscribes.pop(tip, None):
            unsubscribe()
            for resting in (self._cached, self._oldest_epochs, self._batch_counts):
                resting.pop(tip, None)

    def rest(self, partition: Partition, oldest_epoch: int, batches: int) -> None:
        """Lets a partition rest, unless it has been removed or already rests.

        `oldest_epoch` and `batches` are the oldest WAL epoch and the number of batches in the
        segments that it keeps for readers.
        """
        tip = partition.topic_id_partition
        if self._changing.get(tip) is not partition:
            return
        del self._changing[tip]
        self._unsubscribes[tip] = partition.log.subscribe(partial(self.add, partition))
        if partition.log.diskless.segments:
            self._cached[tip] = partition
            self._oldest_epochs[tip], self._batch_counts[tip] = oldest_epoch, batches

    def revisit(self) -> None:
        """Ends the rest of a few logs that have segments, in turn, because nothing reports that
        their records have left the cache.
        """
        for partition in list(islice(self._cached.values(), _REVISITED)):
            self.add(partition)
