"""Keeps a replaced segment until the segments that replace it have been seen in the store.

A segment is *replaced* when a rewrite or a rebuild has retired it. Its *successors* are the
finished segments that have its offsets.
"""

from collections.abc import Sequence

from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.health.audit import ranges_text
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager, RetentionCandidate
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.escaping import shell_arguments

from aquifer_manager.domain.partitions.segment_pages import listed_segments


def is_replaced(segment: RemoteLogSegmentMetadata) -> bool:
    """Whether a rewrite or a rebuild has retired a segment, and no attempt to delete it has begun."""
    return (
        segment.state is RemoteLogSegmentState.DELETE_SEGMENT_STARTED
        and segment.broker_id == REPLACED_BROKER_ID
    )


def offsets_of(segment: RemoteLogSegmentMetadata, log_start_offset: int = 0) -> range:
    """Returns a segment's offsets from the log start on."""
    return range(max(segment.start_offset, log_start_offset), segment.end_offset + 1)


async def seen_in_store(
    storage: RemoteStorageManager, segment: RemoteLogSegmentMetadata
) -> RemoteLogSegmentMetadata | None:
    """The segment as its manifest has it; None unless all its objects exist with their sizes."""
    try:
        return (await storage.describe_segment(segment)).metadata
    except RemoteResourceNotFoundError, CorruptDataError:
        return None


class Successors:
    """Checks that the successors of replaced segments are in the store. One call looks at each successor once."""

    def __init__(self, storage: RemoteStorageManager, metadata: RemoteLogMetadataManager) -> None:
        self._storage = storage
        self._metadata = metadata

    async def deletable(
        self, candidates: Sequence[RetentionCandidate], log_start_offset: int
    ) -> tuple[list[RetentionCandidate], list[AquiferError]]:
        """Returns which of one partition's candidates may be deleted, and an error for each other one.

        A replaced segment must be kept if it is the only copy of some records. That is so if its
        successors in the store lack some of its offsets at or above the log start, and the segment
        itself is still intact in the store.

        Raises:
            AquiferError: Metadata or the store did not respond.
        """
        replaced = [
            candidate.metadata for candidate in candidates if is_replaced(candidate.metadata)
        ]
        covered = await self._offsets_of_stored_successors(replaced, log_start_offset)
        errors_by_id = {
            segment.segment_id: _only_copy(segment, missing)
            for segment in replaced
            if (missing := without([offsets_of(segment, log_start_offset)], covered))
            and await seen_in_store(self._storage, segment)
        }
        deletable = [
            candidate
            for candidate in candidates
            if candidate.metadata.segment_id not in errors_by_id
        ]
        return deletable, list(errors_by_id.values())

    async def _offsets_of_stored_successors(
        self, replaced: Sequence[RemoteLogSegmentMetadata], log_start_offset: int
    ) -> list[range]:
        """Returns the offset ranges of the successors whose objects are all in the store.

        A successor counts if it overlaps one of the `replaced` segments at or above the log start.
        """
        ranges = (offsets_of(segment, log_start_offset) for segment in replaced)
        if not (replaced_ranges := list(filter(None, ranges))):
            return []
        tip, stop = replaced[0].topic_id_partition, max(offsets.stop for offsets in replaced_ranges)
        successors = []
        async with closing(listed_segments(self._metadata, tip)) as listing:
            async for segment in listing:
                if segment.start_offset >= stop:
                    break
                # A finished segment is a successor if it overlaps one of the replaced ranges.
                if segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED and any(
                    segment.start_offset < offsets.stop and offsets.start <= segment.end_offset
                    for offsets in replaced_ranges
                ):
                    successors.append(segment)
        return [
            offsets_of(successor)
            for successor in successors
            if await seen_in_store(self._storage, successor)
        ]


def _only_copy(segment: RemoteLogSegmentMetadata, offsets: Sequence[range]) -> AquiferError:
    """Returns the error for a replaced segment that is kept as the only holder of `offsets`."""
    tip = segment.topic_id_partition
    return PreconditionError(
        f"replaced segment {segment.segment_id.id} is kept, because no other has offsets "
        f"{ranges_text(offsets)} of {tip.topic}-{tip.partition} in the store; run "
        f"`aquifer scrub --heal {shell_arguments(tip.topic, tip.partition)}`"
    )
