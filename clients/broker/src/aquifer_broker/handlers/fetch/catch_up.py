"""Keeps a lagging tail of a coordinated partition from resetting a consumer."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from aquifer_core.ids import TopicIdPartition
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import shard_of
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.handlers.fetch.read import PartitionRead
from aquifer_broker.hosting.hosted_partitions import HostedPartitions


class _CatchUp(NamedTuple):
    wanted: set[TopicIdPartition]
    task: asyncio.Task[set[tuple[str, int]]]


class FetchCatchUp:
    """Opens and updates the tails that one fetch needs, in the background and shard by shard, so
    that its other partitions are still read.
    """

    __slots__ = ("_asked", "_current", "_partitions", "_running", "_view")

    def __init__(self, view: ClusterView, partitions: HostedPartitions) -> None:
        self._view = view
        self._partitions = partitions
        self._asked: set[TopicIdPartition] = set()
        self._current: set[TopicIdPartition] = set()
        self._running: dict[int, _CatchUp] = {}

    def begin_pass(self) -> None:
        """Takes the results of finished catch-ups. One that arrives later says nothing about the reads of this pass."""
        for shard, (wanted, task) in tuple(self._running.items()):
            if task.done():
                del self._running[shard]
                behind = task.result()
                self._current |= {tip for tip in wanted if (tip.topic, tip.partition) not in behind}

    def check(
        self, maybe_stale: Iterable[PartitionRead]
    ) -> list[asyncio.Task[set[tuple[str, int]]]]:
        """Gives a retriable error to the reads whose tails are not known to be current.

        Returns the work that may change that.
        """
        lagging: defaultdict[int, set[TopicIdPartition]] = defaultdict(set)
        for read in maybe_stale:
            if (partition := read.target.topic) is not None and partition not in self._current:
                read.diverging, read.error = None, ErrorCode.not_leader_or_follower
                lagging[shard_of(self._view, partition)].add(partition)
        for shard in lagging.keys() - self._running.keys():
            if wanted := lagging[shard] - self._asked:
                self._asked |= wanted
                work = self._partitions.catch_up([(tip.topic, (tip.partition,)) for tip in wanted])
                self._running[shard] = _CatchUp(wanted, asyncio.create_task(work))
        return [self._running[shard].task for shard in lagging.keys() & self._running.keys()]

    def close(self) -> None:
        """Stops waiting. Tails that were opened stay for the next fetch."""
        for _, task in self._running.values():
            task.cancel()
