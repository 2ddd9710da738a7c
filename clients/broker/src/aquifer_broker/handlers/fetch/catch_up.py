"""Keeps a lagging tail from making a consumer reset its position.

A *tail* is a broker's in-memory log of a coordinated partition, and may be behind the coordinator's
journal. An offset that seems out of range is reported only after the tail has caught up. A fetch
reads its partitions in one or more *passes*.
"""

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
    """A task that waits for the tails of `wanted`, and returns the partitions that stay behind."""

    wanted: set[TopicIdPartition]
    task: asyncio.Task[set[tuple[str, int]]]


class FetchCatchUp:
    """Opens the tails that one fetch needs, and lets them catch up.

    That runs in the background, with one task for each shard of the journal, so that the fetch's
    other partitions are still read. Each partition is tried once per fetch.
    """

    __slots__ = ("_asked", "_current", "_partitions", "_running", "_view")

    def __init__(self, view: ClusterView, partitions: HostedPartitions) -> None:
        self._view = view
        self._partitions = partitions
        # The partitions for which this fetch has started a catch-up.
        self._asked: set[TopicIdPartition] = set()
        # The partitions whose tails have caught up during this fetch.
        self._current: set[TopicIdPartition] = set()
        # Shard -> the catch-up that runs for it.
        self._running: dict[int, _CatchUp] = {}

    def begin_pass(self) -> None:
        """Notes which tails have caught up. Call it before each pass.

        A catch-up that ends during a pass must not count for that pass, which may have read the
        tail before it was current.
        """
        for shard, (wanted, task) in tuple(self._running.items()):
            if task.done():
                del self._running[shard]
                behind = task.result()
                self._current |= {tip for tip in wanted if (tip.topic, tip.partition) not in behind}

    def check(
        self, maybe_stale: Iterable[PartitionRead]
    ) -> list[asyncio.Task[set[tuple[str, int]]]]:
        """Gives a retriable error to the reads whose tails have not caught up, and starts catch-ups.

        The reads in `maybe_stale` have failed, perhaps only because their tails lag or are not
        open. A read keeps its own result if its tail had caught up before the pass.

        Returns the running catch-up tasks of the shards that have a lagging tail.
        """
        lagging: defaultdict[int, set[TopicIdPartition]] = defaultdict(set)
        for read in maybe_stale:
            if (partition := read.target.topic) is not None and partition not in self._current:
                read.diverging, read.error = None, ErrorCode.not_leader_or_follower
                lagging[shard_of(self._view, partition)].add(partition)
        # A shard runs one catch-up at a time, and a partition is tried only once per fetch.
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
