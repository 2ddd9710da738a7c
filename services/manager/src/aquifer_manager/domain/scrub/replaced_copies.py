"""Puts the inputs of a rewrite back when its output is lost before they are deleted."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.ports import Clock, RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.remote_log.replacement import has_outlived, outdated_segments
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import (
    IndexType,
    LogSegmentData,
    RemoteLogSegmentMetadata,
    RemoteLogSegmentMetadataUpdate,
)
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.segment_pages import listed_segments
from aquifer_manager.domain.rewrite.inputs import optional_index
from aquifer_manager.domain.rewrite.successors import is_replaced, seen_in_store

_FINISHED = RemoteLogSegmentState.COPY_SEGMENT_FINISHED


class ReplacedCopies:
    """Finds and restores the segments that a lost segment replaced when a rewrite produced it.

    A segment's *generation* is 0 for a broker's copy, and rises with each rewrite in the partition.
    Methods raise `AquiferError` if metadata or the store fails.
    """

    def __init__(
        self, storage: RemoteStorageManager, metadata: RemoteLogMetadataManager, clock: Clock
    ) -> None:
        self._storage = storage
        self._metadata = metadata
        self._clock = clock

    async def of(self, lost: RemoteLogSegmentMetadata) -> list[RemoteLogSegmentMetadata]:
        """Returns the inputs of the rewrite that produced `lost`, if they are safe to restore.

        The inputs are the replaced segments that lie within the offsets of `lost` and are still
        intact in the store. Two kinds of input are left out:

        - An outdated input, which another input of a higher generation has replaced.
        - An input that may hold a deleted value whose tombstone a later compaction has removed
          (`has_outlived`). Restoring it would bring that value back.
        """
        if not lost.generation:  # a broker's copy has replaced nothing
            return []
        async with closing(
            listed_segments(self._metadata, lost.topic_id_partition, lost.start_offset)
        ) as listing:
            listed = [segment async for segment in listing]
        within_lost = [
            segment
            for segment in listed
            if lost.start_offset <= segment.start_offset <= segment.end_offset <= lost.end_offset
        ]
        inputs = await self._intact([segment for segment in within_lost if is_replaced(segment)])
        later_rewrites = [
            other
            for other in listed
            if other.state is _FINISHED and other.generation > lost.generation
        ]
        intact_later_rewrites = (
            await self._intact(later_rewrites) if inputs and lost.is_compacted else []
        )
        outdated = outdated_segments(inputs)
        return [
            segment
            for segment in inputs
            if segment.segment_id.id not in outdated
            and not any(has_outlived(segment, other, [lost]) for other in intact_later_rewrites)
        ]

    async def copy(self, assignment: Assignment, segment: RemoteLogSegmentMetadata) -> None:
        """Restores a replaced segment by copying its log and indexes to a new segment.

        The copy needs a new id, because metadata has the replaced segment as being deleted, and
        that state cannot be undone.
        """
        copy = replace(
            segment,
            segment_id=RemoteLogSegmentId.generate(segment.topic_id_partition),
            state=RemoteLogSegmentState.COPY_SEGMENT_STARTED,
            broker_id=assignment.broker_id,
            event_timestamp_ms=self._clock.now_ms(),
            custom_metadata=None,
        )
        index = partial(optional_index, self._storage, segment)
        data = LogSegmentData(
            log_segment=_StoredLog(self._storage, segment),
            offset_index=await index(IndexType.OFFSET) or b"",
            time_index=await index(IndexType.TIMESTAMP) or b"",
            leader_epochs=await index(IndexType.LEADER_EPOCH) or b"",
            transaction_index=await index(IndexType.TRANSACTION),
            producer_snapshot=await index(IndexType.PRODUCER_SNAPSHOT),
        )
        epoch = assignment.leader_epoch
        await self._metadata.add_remote_log_segment_metadata(copy, leader_epoch=epoch)
        result = await self._storage.copy_log_segment_data(copy, data)
        update = RemoteLogSegmentMetadataUpdate(
            segment_id=copy.segment_id,
            event_timestamp_ms=self._clock.now_ms(),
            state=_FINISHED,
            broker_id=assignment.broker_id,
            custom_metadata=result.custom_metadata,
            reason=f"scrub: copy of {segment.segment_id.id}",
        )
        await self._metadata.update_remote_log_segment_metadata(update, leader_epoch=epoch)

    async def _intact(
        self, segments: Sequence[RemoteLogSegmentMetadata]
    ) -> list[RemoteLogSegmentMetadata]:
        """Returns the segments whose objects are all in the store, as their manifests describe them."""
        return [
            stored
            for segment in segments
            if (stored := await seen_in_store(self._storage, segment))
        ]


@dataclass(frozen=True, slots=True)
class _StoredLog:
    """Implements `LogSource` by reading a segment's batches back from the store."""

    storage: RemoteStorageManager
    segment: RemoteLogSegmentMetadata

    @property
    def size_bytes(self) -> int:
        return self.segment.segment_size_bytes

    def chunks(self) -> AsyncIterator[bytes | memoryview]:
        return self.storage.fetch_log_segment(self.segment, 0)
