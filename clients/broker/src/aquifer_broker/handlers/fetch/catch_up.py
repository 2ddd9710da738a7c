"""Keeps a lagging tail of a coordinated partition from resetting a consumer."""

import asyncio
from collections.abc import Iterable
from typing import Any

from aquifer_core.ids import TopicIdPartition
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.fetch.read import PartitionRead
from aquifer_broker.replication.hosted_partitions import HostedPartitions


class FetchCatchUp:
    """Opens and updates the tails that one fetch needs, in the background, so that its other partitions are still read."""

    __slots__ = ("_asked", "_current", "_partitions", "_task", "_wanted")

    def __init__(self, partitions: HostedPartitions) -> None:
        self._partitions = partitions
        self._asked: set[TopicIdPartition] = set()
        self._wanted: set[TopicIdPartition] = set()
        self._current: set[TopicIdPartition] = set()
        self._task: asyncio.Task[set[tuple[str, int]]] | None = None

    def begin_pass(self) -> None:
        """Takes the result of a finished catch-up. One that arrives later says nothing about the reads of this pass."""
        if self._task is not None and self._task.done():
            behind, self._task = self._task.result(), None
            self._current |= {
                tip for tip in self._wanted if (tip.topic, tip.partition) not in behind
            }

    def check(self, maybe_stale: Iterable[PartitionRead]) -> asyncio.Task[Any] | None:
        """Gives a retriable error to the reads whose tails are not known to be current. Returns the work that may change that."""
        lagging = set()
        for read in maybe_stale:
            if (partition := read.target.topic) is not None and partition not in self._current:
                read.diverging, read.error = None, ErrorCode.not_leader_or_follower
                lagging.add(partition)
        if self._task is None and (wanted := lagging - self._asked):
            self._wanted = wanted
            self._asked |= wanted
            self._task = asyncio.create_task(
                self._partitions.catch_up([(tip.topic, (tip.partition,)) for tip in wanted])
            )
        return self._task if lagging else None

    def close(self) -> None:
        """Stops waiting. Tails that were opened stay for the next fetch."""
        if self._task is not None:
            self._task.cancel()
