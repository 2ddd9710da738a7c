"""Cuts local remote indexes at segments that a merge or compaction has replaced, on any manager.

A stale entry usually leads to a missing segment. But a storage service may still have that segment
in its cache, and serving it could bring back keys that were deleted. A partition's *generation* in
metadata changes with each replacement, and its *version* with any change.
"""

from collections.abc import Sequence
from functools import partial

from aquifer_core.capabilities.partition_summary import (
    MAX_SUMMARIES,
    PartitionSummaries,
    PartitionSummary,
)
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.partitions.segment_pages import listed_segments
from aquifer_manager.domain.remote_index.indexed_partition import IndexedPartition
from aquifer_manager.domain.remote_index.ports import RemoteIndex


async def changed_generations(
    metadata: PartitionSummaries, partitions: Sequence[IndexedPartition], now_s: float
) -> list[tuple[IndexedPartition, int]]:
    """Returns the partitions whose generation has changed in metadata, each with the new one.

    A deleted partition gets `is_deleted` instead. An unchanged one is marked as compared at
    `now_s`.
    """
    changed = []
    for start in range(0, len(partitions), MAX_SUMMARIES):
        batch = partitions[start : start + MAX_SUMMARIES]
        known_versions = [(partition.topic_id_partition, partition.version) for partition in batch]
        # A summary is None if the partition still has the version that was sent.
        summaries = await metadata.partition_summaries(known_versions)
        for partition, summary in zip(batch, summaries, strict=True):
            if summary is not None and _is_deleted(partition, summary):
                partition.is_deleted = True
                continue
            if summary is not None and summary.generation != partition.generation:
                changed.append((partition, summary.generation))
                continue
            partition.compared_s = now_s
            if summary is not None:
                partition.version = summary.version
    return changed


def _is_deleted(partition: IndexedPartition, summary: PartitionSummary) -> bool:
    """Returns whether a partition once had segments, and metadata has no trace of any.

    A partition that retention has emptied does not count, because it keeps its highest offsets.
    """
    # Metadata reports version 0 for a partition that it has forgotten. An index that was once up to
    # date (`reached`) then shows that there were segments.
    had_segments = summary.version > 0 or partition.reached is not None
    has_trace = (
        summary.segments or summary.highest_offsets or summary.earliest_log_offset is not None
    )
    return had_segments and not has_trace


async def cut_replaced(metadata: RemoteLogMetadataManager, partition: IndexedPartition) -> None:
    """Removes the first index entry whose segment was replaced, and all entries after it.

    The next update of the index adds the current segments from there. A segment that a merge or
    compaction has written has a nonzero `generation` of its own.
    """
    async with closing(listed_segments(metadata, partition.topic_id_partition)) as listing:
        rewritten = [
            segment
            async for segment in listing
            if segment.generation and segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        ]
    await partition.use(partial(_cut, rewritten))


def _cut(rewritten: Sequence[RemoteLogSegmentMetadata], index: RemoteIndex) -> None:
    """Cuts the index at the first rewritten segment whose offsets it maps to another segment."""
    for segment in rewritten:
        offset = max(segment.start_offset, index.start_offset or 0)
        covered = index.find_by_offset(offset) if offset <= segment.end_offset else None
        if covered is not None and covered.metadata.segment_id != segment.segment_id:
            index.cut(offset)
            return
