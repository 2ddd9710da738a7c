"""Watches the remote segments of many partitions for one caller.

A watch keeps a *cursor* for each partition, which says how much the caller has received. A
partition without one is first *loaded*: its existing segments are read page by page. After that,
its changes are read from the history. Nothing is read until the caller asks for it.
"""

import asyncio
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import islice
from typing import Final

from aquifer_core.bounds import services as bounds
from aquifer_core.ids import TopicIdPartition

from aquifer_metadata.adapters.postgres.engine.watch_poll import WatchPoll
from aquifer_metadata.adapters.postgres.remote_log.watching.watch_pages import Asked, WatchPages
from aquifer_metadata.domain.segment_watch import Cursor, PartitionUpdate

_MAX_BATCH: Final = 500
"""Partitions per statement."""


class SqlSegmentWatches:
    """Implements `SegmentWatches`."""

    def __init__(self, pages: WatchPages, poll: WatchPoll) -> None:
        self.pages = pages
        self.poll = poll
        self.partitions = 0

    @asynccontextmanager
    async def open(self) -> AsyncIterator[_Watch]:
        await self.poll.run()
        watch = _Watch(self)
        try:
            yield watch
        finally:
            watch.close()


@dataclass(slots=True, eq=False)
class _Partition:
    """A watched partition.

    Attributes:
        is_woken: The partition may have changed since its last read began.
        has_caught_up: The caller has been told that it has received everything so far.
    """

    watch: _Watch
    id: int
    tip: TopicIdPartition
    topic_id: uuid.UUID
    cursor: Cursor | None
    is_woken: bool = False
    has_caught_up: bool = False

    def set(self) -> None:
        self.is_woken = True
        self.watch.enqueue(self)


class _Watch:
    """One caller's set of watched partitions; implements `SegmentWatch`.

    Partitions that may have something to read wait in one of two queues: `_loading` until their
    existing segments are read, and `_changed` after that. A partition with more to read goes to the
    end of its queue, so a large one delays no other.
    """

    def __init__(self, shared: SqlSegmentWatches) -> None:
        self._shared = shared
        self._partitions: dict[int, _Partition] = {}
        self._loading: dict[int, _Partition] = {}
        self._changed: dict[int, _Partition] = {}
        self._woken = asyncio.Event()

    def __contains__(self, watch_id: int) -> bool:
        return watch_id in self._partitions

    def add(self, watch_id: int, tip: TopicIdPartition, cursor: Cursor | None) -> None:
        bounds.WATCHED_PARTITIONS.check(self._shared.partitions + 1)
        partition = _Partition(self, watch_id, tip, uuid.UUID(bytes=tip.topic_id.raw), cursor)
        self._partitions[watch_id] = partition
        self._shared.partitions += 1
        self._shared.poll.add(tip, partition)
        self.enqueue(partition)

    def remove(self, watch_id: int) -> None:
        if partition := self._partitions.pop(watch_id, None):
            self._queue_of(partition).pop(watch_id, None)
            self._shared.partitions -= 1
            self._shared.poll.remove(partition.tip, partition)

    def close(self) -> None:
        """Removes all partitions."""
        for watch_id in list(self._partitions):
            self.remove(watch_id)

    def enqueue(self, partition: _Partition) -> None:
        """Gives a partition a turn, unless it is waiting for one."""
        self._queue_of(partition)[partition.id] = partition
        self.wake()

    def wake(self) -> None:
        self._woken.set()

    async def wait(self) -> None:
        if not (self._changed or self._loading):
            await self._woken.wait()
        self._woken.clear()

    async def read(self) -> list[PartitionUpdate]:
        """Reads one batch of changes and one batch of loads, and returns the updates for the caller."""
        if not (self._changed or self._loading):
            # This raises if the database is unreachable. An empty response would claim that nothing
            # has changed, and keep the caller from trying another replica of the service.
            await self._shared.poll.check()
        pages = self._shared.pages
        changes = await self._turn(self._changed, pages.changes)
        return changes + await self._turn(self._loading, pages.segments)

    async def _turn(
        self,
        queue: dict[int, _Partition],
        read: Callable[[Sequence[Asked]], Awaitable[list[PartitionUpdate]]],
    ) -> list[PartitionUpdate]:
        """Reads the next page of the first partitions in `queue`, and returns the updates to send.

        An update is not sent if the caller had already caught up and the cursor has not moved.

        `read` may return updates for only the first part of the batch. The other partitions keep
        their places in the queue. A partition with an update is queued again if it has more to
        read, or has changed during the read. After an error, the partition is no longer watched.
        """
        batch = list(islice(queue.values(), _MAX_BATCH))
        for partition in batch:
            partition.is_woken = False  # A change during the read sets the flag again.
        updates = await read(batch) if batch else ()
        news = []
        for partition, update in zip(batch, updates, strict=False):
            del queue[partition.id]
            if not partition.has_caught_up or update.cursor != partition.cursor:
                news.append(update)
            partition.cursor, partition.has_caught_up = update.cursor, update.caught_up
            if update.error:
                self.remove(partition.id)
            elif partition.is_woken or not update.caught_up:
                self.enqueue(partition)
        return news

    def _queue_of(self, partition: _Partition) -> dict[int, _Partition]:
        is_loaded = partition.cursor is not None and partition.cursor.loaded_version is None
        return self._changed if is_loaded else self._loading
