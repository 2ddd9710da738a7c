"""Keeps the local indexes of remote segments, one for each partition, in sync with remote storage.

Tasks set each index's `wanted` coverage, and the index is *behind* until it has reached that. A
background loop extends it in *turns*, from the results of this manager's copies or from the store,
so no task waits for it. A lost index is rebuilt from metadata and the store.

A partition's *generation* in metadata changes when a merge or compaction replaces segments. To
*compare* an index is to check that generation.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from math import ceil, inf
from typing import Final

import structlog
from aquifer_core.capabilities.partition_summary import PartitionSummaries
from aquifer_core.errors import AquiferError, CorruptIndexError
from aquifer_core.formats.indexes.remote_log_index import RemoteLogIndex
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.ports import Clock, RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.remote_log.lineage import valid_until
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.remote_index.indexed_partition import (
    CopiedSegment,
    Coverage,
    IndexedPartition,
)
from aquifer_manager.domain.remote_index.ports import RemoteIndex, RemoteIndexStore
from aquifer_manager.domain.remote_index.replacements import changed_generations, cut_replaced

logger = structlog.get_logger(__name__)

_BACKOFF: Final = Backoff(initial_ms=1000, max_ms=60_000)
_SEGMENTS_PER_TURN: Final = 32
_AT_ONCE: Final = 4
_KEPT_COPIES: Final = 16
_MAX_KEPT_INDEX_BYTES: Final = 1 << 16
_ALL_KEPT_BYTES: Final = 32 << 20  # bounds the backlog if the disk fails; the store has them too
_TURN_S: Final = 30.0
_EVICT_INTERVAL_S: Final = 3600.0
_COMPARE_INTERVAL_S: Final = 10.0
_COMPARISON_VALID_S: Final = 30.0
_WATCHED_FOR_S: Final = 600.0
_SWEPT_AT_ONCE: Final = 100
_MAX_SWEEPS: Final = 360
"""An index that nobody reads is compared at least once in this many intervals."""


class RemoteIndexes:
    """The local remote indexes of this manager's partitions.

    An index that is not used for `unused_for_s` is deleted. Indexes are compared with the summaries of
    `generations` to find segments that have been replaced; it is None if the metadata plugin replaces none.
    """

    def __init__(
        self,
        metadata: RemoteLogMetadataManager,
        storage: RemoteStorageManager,
        store: RemoteIndexStore,
        *,
        generations: PartitionSummaries | None,
        clock: Clock,
        unused_for_s: float,
    ) -> None:
        self._metadata = metadata
        self._storage = storage
        self._store = store
        self._clock = clock
        self._unused_for_s = unused_for_s
        self._generations = generations
        self._partitions: dict[TopicIdPartition, IndexedPartition] = {}
        self._behind: dict[TopicIdPartition, None] = {}
        # When each index that is compared at every interval was last read or changed.
        self._watched_s: dict[TopicIdPartition, float] = {}
        self._swept_s = clock.monotonic_s()
        self._kept_bytes = 0
        self._evicted_s = clock.monotonic_s()

    @property
    def behind(self) -> int:
        """Partitions whose index lags."""
        return len(self._behind)

    def set_target(
        self,
        tip: TopicIdPartition,
        lineage: Sequence[LeaderEpochEntry],
        log_start_offset: int,
        highest_offset: int,
    ) -> None:
        """Sets the offsets that a partition's index should cover.

        `highest_offset` is -1 if nothing is remote. Cheap and idempotent.
        """
        if highest_offset < 0 and tip not in self._partitions:
            return
        partition = self._partition(tip)
        partition.is_maintained = True
        self._set_wanted(partition, lineage, log_start_offset, highest_offset)

    def note_read(
        self,
        tip: TopicIdPartition,
        lineage: Sequence[LeaderEpochEntry],
        local_log_start_offset: int | None,
    ) -> None:
        """Records that a partition is read, so that its index is kept current. Cheap and idempotent.

        If no task of this manager maintains the index, it should cover all offsets below the
        reader's local log.
        """
        if not lineage or local_log_start_offset is None:
            return
        partition = self._partition(tip)
        self._watch(partition)
        if not partition.is_maintained:
            self._set_wanted(
                partition, lineage, lineage[0].start_offset, local_log_start_offset - 1
            )

    def copied(self, metadata: RemoteLogSegmentMetadata, index: bytes | None) -> None:
        """Extends the wanted coverage to a segment that this manager has copied and committed.

        `index` is the segment's remote log index, if available. It is kept in memory if there is
        room, which saves reading it from the store.
        """
        tip = metadata.topic_id_partition
        partition = self._partition(tip)
        if index is not None and self._has_room(partition, len(index)):
            self._take(partition, metadata.start_offset)
            partition.copied[metadata.start_offset] = CopiedSegment(metadata, index)
            self._kept_bytes += len(index)
        if partition.wanted is not None:
            highest = max(partition.wanted.highest_offset, metadata.end_offset)
            partition.wanted = replace(partition.wanted, highest_offset=highest)
            self._behind[tip] = None

    def replaced(self, output: RemoteLogSegmentMetadata, index: bytes | None) -> None:
        """Records that this manager has replaced segments with `output`, whose remote log index is `index`.

        The partition's index is compared at the next update, and the kept copies of the replaced
        segments are dropped.
        """
        partition = self._partition(output.topic_id_partition)
        partition.compared_s = -inf
        self._watch(partition)
        for start_offset in list(partition.copied):
            if output.start_offset <= start_offset <= output.end_offset:
                self._take(partition, start_offset)
        self.copied(output, index)

    async def update(self) -> None:
        """Removes unused and replaced entries, and gives a turn to each index that is behind.

        A failing partition backs off without blocking the others.
        """
        await self._evict_unused()
        await self._follow_replacements()
        limit = asyncio.Semaphore(_AT_ONCE)

        async def turn(tip: TopicIdPartition) -> None:
            async with limit:
                await self._turn(tip)

        now_s = self._clock.monotonic_s()
        async with asyncio.TaskGroup() as group:
            for tip in list(self._behind):
                if self._partitions[tip].not_before_s <= now_s:
                    group.create_task(turn(tip), name=f"remote index {tip}")

    def mark_stale(self, tip: TopicIdPartition, offset: int) -> None:
        """Recheck the index against metadata after the segment it returned for an offset was missing."""
        partition = self._partitions.get(tip)
        if partition is not None and partition.wanted is not None:
            if partition.stale_offset is None or offset < partition.stale_offset:
                partition.stale_offset = offset
            self._behind[tip] = None

    def is_ready(self, tip: TopicIdPartition) -> bool:
        """Returns whether `read` would answer at once, and from a recently compared index.

        The index must be open and idle. Asking counts as a read, so the index is compared
        regularly.
        """
        partition = self._partitions.get(tip)
        if partition is None:
            return False
        self._watch(partition)
        if not partition.is_ready:
            return False
        return (
            self._generations is None
            or self._clock.monotonic_s() - partition.compared_s < _COMPARISON_VALID_S
        )

    def has(self, tip: TopicIdPartition) -> bool:
        """Whether an index may be available to `read`."""
        return tip in self._partitions

    async def read[T](
        self, tip: TopicIdPartition, question: Callable[[RemoteIndex], T]
    ) -> T | None:
        """Returns the result of `question` for a partition's index, or None if the index is unreadable.

        It also opens an index that an earlier process has left.
        """
        partition = self._partition(tip)
        self._watch(partition)
        try:
            return await partition.use(question)
        except (CorruptIndexError, OSError) as error:
            if partition.wanted is not None:
                self._behind[tip] = None
            logger.warning("remote_index_not_read", partition=str(tip), error=str(error))
            return None

    def _partition(self, tip: TopicIdPartition) -> IndexedPartition:
        partition = self._partitions.get(tip)
        if partition is None:
            partition = IndexedPartition(topic_id_partition=tip, store=self._store)
            self._partitions[tip] = partition
            self._watched_s[tip] = -inf  # compared once
        partition.used_s = self._clock.monotonic_s()
        return partition

    def _set_wanted(
        self,
        partition: IndexedPartition,
        lineage: Sequence[LeaderEpochEntry],
        log_start_offset: int,
        highest_offset: int,
    ) -> None:
        wanted = Coverage(
            lineage=tuple(lineage), log_start_offset=log_start_offset, highest_offset=highest_offset
        )
        if wanted != partition.wanted:
            partition.wanted = wanted
            self._behind[partition.topic_id_partition] = None

    def _watch(self, partition: IndexedPartition) -> None:
        self._watched_s[partition.topic_id_partition] = self._clock.monotonic_s()

    def _due_for_comparison(self, now_s: float) -> list[IndexedPartition]:
        """Returns the indexes to compare now.

        The *watched* indexes, which were recently read or changed, are due at every interval. The
        others may be read when metadata is unavailable, so each interval also adds a share of them,
        in rotation.
        """
        if now_s - self._swept_s >= _COMPARE_INTERVAL_S:
            self._swept_s = now_s
            count = max(_SWEPT_AT_ONCE, ceil(len(self._partitions) / _MAX_SWEEPS))
            for tip in list(islice(self._partitions, count)):
                # Moving the partition to the end of the dict makes the rotation.
                self._partitions[tip] = self._partitions.pop(tip)
                self._watched_s.setdefault(tip, -inf)
        due = []
        for tip, watched_s in list(self._watched_s.items()):
            if now_s - (partition := self._partitions[tip]).compared_s >= _COMPARE_INTERVAL_S:
                due.append(partition)
            elif now_s - watched_s > _WATCHED_FOR_S:
                del self._watched_s[tip]
        return due

    async def _follow_replacements(self) -> None:
        """Compares the due indexes, cuts those with replaced segments, and erases deleted partitions'."""
        now_s = self._clock.monotonic_s()
        if self._generations is None or not (due := self._due_for_comparison(now_s)):
            return
        try:
            async with asyncio.timeout(_TURN_S):
                changed = await changed_generations(self._generations, due, now_s)
                for partition, generation in changed:
                    await self._cut_replaced(partition, generation, now_s)
        except (AquiferError, TimeoutError) as error:
            logger.debug("remote_indexes_not_compared", error=repr(error))
        for partition in due:
            if partition.is_deleted:
                await partition.erase()
                self._drop(partition)

    def _drop(self, partition: IndexedPartition) -> None:
        tip = partition.topic_id_partition
        for start_offset in list(partition.copied):
            self._take(partition, start_offset)
        del self._partitions[tip]
        self._watched_s.pop(tip, None)
        self._behind.pop(tip, None)

    async def _cut_replaced(
        self, partition: IndexedPartition, generation: int, now_s: float
    ) -> None:
        """Drops an index's entries from the first replaced segment on, and schedules their rebuilding.

        `generation` is the partition's new generation. Kept copies of other generations are dropped
        too.
        """
        for start_offset, (segment, _) in list(partition.copied.items()):
            if segment.generation != generation:
                self._take(partition, start_offset)
        with suppress(CorruptIndexError, OSError):  # the turn that follows reports it
            await cut_replaced(self._metadata, partition)
            partition.generation, partition.compared_s = generation, now_s
        partition.nothing_until = 0
        if partition.wanted is not None:
            self._behind[partition.topic_id_partition] = None

    async def _turn(self, tip: TopicIdPartition) -> None:
        """Extends one index toward its wanted coverage. A failure is logged, and causes a backoff."""
        partition = self._partitions[tip]
        wanted = partition.wanted
        try:
            async with asyncio.timeout(_TURN_S):
                is_reached = wanted is None or await self._extend(partition, wanted)
        except Exception as error:
            partition.failures += 1
            pause_s = _BACKOFF.delay_s(partition.failures)
            partition.not_before_s = self._clock.monotonic_s() + pause_s
            logger.warning(
                "remote_index_not_updated",
                topic=tip.topic,
                partition=tip.partition,
                error=repr(error),
                again_in_s=round(pause_s, 1),
            )
            return
        partition.failures = 0
        # The wanted coverage may have changed during the turn.
        if is_reached and partition.wanted == wanted:
            partition.reached = wanted
            self._behind.pop(tip, None)

    async def _extend(self, partition: IndexedPartition, wanted: Coverage) -> bool:
        """Appends a limited number of segments to an index. Returns whether it now has the wanted coverage."""
        await self._revalidate(partition, wanted)
        end = await partition.begin(wanted)
        for _ in range(_SEGMENTS_PER_TURN):
            offset = max(end + 1, wanted.log_start_offset, partition.nothing_until)
            if offset > wanted.highest_offset:
                for start_offset in list(partition.copied):
                    self._take(partition, start_offset)
                return True
            segment = await self._segment_at(partition, wanted, offset)
            if segment is None:
                # There is a gap, which later iterations and turns skip.
                partition.nothing_until = await self._next_segment_start(
                    partition.topic_id_partition, wanted, offset
                )
                continue
            end = await self._append(partition, wanted, segment, offset)
        return False

    async def _revalidate(self, partition: IndexedPartition, wanted: Coverage) -> None:
        """Checks the entry at `stale_offset`, whose segment a reader has missed, against metadata.

        If the two differ, the index is cut there, and the rest is rebuilt.
        """
        offset = partition.stale_offset
        epoch = None if offset is None else wanted.epoch_at(offset)
        if offset is None or epoch is None:
            return
        tip = partition.topic_id_partition
        in_metadata = await self._metadata.remote_log_segment_metadata(tip, epoch, offset)
        in_index = await partition.use(lambda index: index.find_by_offset(offset))
        if in_index is not None and (
            in_metadata is None or in_metadata.segment_id != in_index.metadata.segment_id
        ):
            await partition.use(lambda index: index.cut(offset))
            partition.nothing_until = 0
        if partition.stale_offset == offset:
            partition.stale_offset = None

    async def _segment_at(
        self, partition: IndexedPartition, wanted: Coverage, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the segment that holds `offset` in the wanted lineage, or None if there is none.

        A copy of this manager that starts there saves the lookup in metadata.
        """
        copied = partition.copied.get(offset)
        if copied is not None and valid_until(copied.metadata, wanted.lineage, offset) is not None:
            return copied.metadata
        epoch = wanted.epoch_at(offset)
        if epoch is None:
            return None
        segment = await self._metadata.remote_log_segment_metadata(
            partition.topic_id_partition, epoch, offset
        )
        if segment is None or valid_until(segment, wanted.lineage, offset) is None:
            return None
        return segment

    async def _append(
        self,
        partition: IndexedPartition,
        wanted: Coverage,
        segment: RemoteLogSegmentMetadata,
        offset: int,
    ) -> int:
        """Appends a segment from an offset; returns the new end of the covered range."""
        copied = self._take(partition, segment.start_offset)
        if copied is not None and copied.metadata.segment_id == segment.segment_id:
            data = copied.remote_log_index
        else:
            data = await self._storage.fetch_index(segment, IndexType.REMOTE_LOG_INDEX)
        last_offset = valid_until(segment, wanted.lineage, offset)
        assert last_offset is not None
        table = await asyncio.to_thread(RemoteLogIndex.parse, data)
        await partition.use(lambda index: index.append(segment, table.entries, offset, last_offset))
        return last_offset

    async def _next_segment_start(
        self, tip: TopicIdPartition, wanted: Coverage, offset: int
    ) -> int:
        """Returns where the lineage's next segment after `offset` starts, or else the wanted range's end."""
        listing = self._metadata.list_remote_log_segments_from(tip, offset + 1)
        async with closing(listing):
            async for segment in listing:
                if (
                    segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
                    and valid_until(segment, wanted.lineage, segment.start_offset) is not None
                ):
                    return segment.start_offset
        return wanted.highest_offset + 1

    def _has_room(self, partition: IndexedPartition, size_bytes: int) -> bool:
        return (
            size_bytes <= _MAX_KEPT_INDEX_BYTES
            and len(partition.copied) < _KEPT_COPIES
            and self._kept_bytes + size_bytes <= _ALL_KEPT_BYTES
        )

    def _take(self, partition: IndexedPartition, start_offset: int) -> CopiedSegment | None:
        """Remove and return the data kept for a copy."""
        copied = partition.copied.pop(start_offset, None)
        if copied is not None:
            self._kept_bytes -= len(copied.remote_log_index)
        return copied

    async def _evict_unused(self) -> None:
        """Once an hour, forgets the partitions that were not used for long, and deletes their indexes."""
        now_s = self._clock.monotonic_s()
        if now_s - self._evicted_s < _EVICT_INTERVAL_S:
            return
        self._evicted_s = now_s
        for partition in list(self._partitions.values()):
            partition.is_maintained = False  # The next `set_target` of a task sets it again.
            if now_s - partition.used_s > self._unused_for_s:
                self._drop(partition)
        used = list(self._partitions)
        if deleted := await asyncio.to_thread(self._store.delete_unused, used, self._unused_for_s):
            logger.info("unused_remote_indexes_deleted", count=deleted)
