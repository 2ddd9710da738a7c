"""In-memory state of a partition's local remote index."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from aquifer_core.concurrency.shielding import shielded
from aquifer_core.errors import CorruptIndexError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.remote_log.lineage import first_difference
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.domain.remote_index.ports import RemoteIndex, RemoteIndexStore


@dataclass(frozen=True, slots=True, kw_only=True)
class Coverage:
    """What an index should cover: from the log start to the highest remote offset, in a lineage."""

    lineage: tuple[LeaderEpochEntry, ...]
    log_start_offset: int
    highest_offset: int

    def epoch_at(self, offset: int) -> int | None:
        """The leader epoch that wrote an offset."""
        entries = reversed(self.lineage)
        return next((entry.epoch for entry in entries if entry.start_offset <= offset), None)


class CopiedSegment(NamedTuple):
    """A segment that this manager has copied, with the remote log index that the copy returned."""

    metadata: RemoteLogSegmentMetadata
    remote_log_index: bytes


@dataclass(slots=True, kw_only=True)
class IndexedPartition:
    """A partition's index and its update state.

    Attributes:
        wanted: the most recently requested coverage, or None.
        reached: the coverage that the index has.
        copied: by start offset, segments copied here with their remote log indexes, not appended
            yet.
        nothing_until: no segment exists between the covered range and this offset.
        stale_offset: an offset whose segment a reader could not find; the entry may be stale.
        version, generation: the partition's values in metadata when the index was last compared
            with it, at `compared_s`.
        is_deleted: metadata has no segments of the partition any more.
        is_maintained: tasks set the target coverage, so readers need not.
        used_s: monotonic time of the last update or lookup.
    """

    topic_id_partition: TopicIdPartition
    store: RemoteIndexStore
    wanted: Coverage | None = None
    reached: Coverage | None = None
    copied: dict[int, CopiedSegment] = field(default_factory=dict)
    nothing_until: int = 0
    stale_offset: int | None = None
    version: int | None = None
    generation: int = 0
    compared_s: float = -inf
    is_deleted: bool = False
    is_maintained: bool = False
    used_s: float = 0.0
    failures: int = 0
    not_before_s: float = 0.0
    _index: RemoteIndex | None = None
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def is_ready(self) -> bool:
        """Whether the index is open and idle."""
        return self._index is not None and not self._lock.locked()

    async def use[T](self, work: Callable[[RemoteIndex], T]) -> T:
        """Calls `work` with the index in a thread, one call at a time. The index is opened if needed.

        Raises:
            CorruptIndexError: The index was corrupt and has been deleted; rebuild it.
            OSError: The disk failed; the next use opens the index again.
        """
        async with self._lock:
            try:
                if self._index is None:
                    self._index = await _in_thread(lambda: self.store.open(self.topic_id_partition))
                index = self._index
                return await _in_thread(lambda: work(index))
            except asyncio.CancelledError as cancelled:
                # A cause means that `work` has also failed, so the index must be opened again.
                if cancelled.__cause__ is not None:
                    self._index, self.reached = None, None
                raise
            except (CorruptIndexError, OSError) as error:
                self._index, self.reached = None, None
                if isinstance(error, CorruptIndexError):
                    await _in_thread(lambda: self.store.delete(self.topic_id_partition))
                raise

    async def erase(self) -> None:
        """Deletes the index's files. What a failure leaves is deleted later, as unused."""
        async with self._lock:
            self._index, self.reached = None, None
            with suppress(OSError):
                await _in_thread(lambda: self.store.delete(self.topic_id_partition))

    async def begin(self, wanted: Coverage) -> int:
        """Prepares the index for appends toward `wanted`, and returns the last offset that it covers.

        It cuts the index where the lineage differs, and drops the files below the log start.
        """
        if self.reached is None or self.reached.lineage != wanted.lineage:
            self.nothing_until = 0
            await self.use(lambda index: _apply_lineage(index, wanted))
        return await self.use(lambda index: _clean(index, wanted.log_start_offset))


def _apply_lineage(index: RemoteIndex, wanted: Coverage) -> None:
    """Truncates the index where the lineage diverges, and records the new lineage."""
    if index.lineage:
        start = max(index.lineage[0].start_offset, wanted.log_start_offset)
        diverges_at = first_difference(index.lineage, wanted.lineage, start, index.end_offset)
        if diverges_at is not None:
            index.cut(diverges_at)
    if index.lineage != wanted.lineage:
        index.set_lineage(wanted.lineage)


def _clean(index: RemoteIndex, log_start_offset: int) -> int:
    index.clean(log_start_offset)
    return index.end_offset


async def _in_thread[T](work: Callable[[], T]) -> T:
    """Runs in a thread and waits for it even if cancelled, so that file operations never overlap.

    On cancellation, a failure of the work is attached as the cause so that it is not lost.
    """
    running = asyncio.create_task(asyncio.to_thread(work))
    try:
        return await shielded(running)
    except asyncio.CancelledError as cancelled:
        await asyncio.wait([running])
        if running.cancelled():
            raise
        raise cancelled from running.exception()
