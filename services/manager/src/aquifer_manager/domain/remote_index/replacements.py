"""Cuts local remote indexes at segments that have been replaced, by any manager.

A replaced segment is usually just missing, but a storage service may still have it in its cache,
with values whose tombstones are gone.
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
    """The partitions whose segments were replaced since the last comparison, each with its generation.

    Deleted ones are flagged, and the others count as compared.
    """
    changed = []
    for start in range(0, len(partitions), MAX_SUMMARIES):
        some = partitions[start : start + MAX_SUMMARIES]
        known = [(partition.topic_id_partition, partition.version) for partition in some]
        for partition, summary in zip(some, await metadata.partition_summaries(known), strict=True):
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
    """Whether a partition has changed or was indexed, yet has no trace of a segment.

    Retention leaves the highest offsets. A forgotten partition has version 0 again.
    """
    has_trace = (
        summary.segments or summary.highest_offsets or summary.earliest_log_offset is not None
    )
    return (summary.version > 0 or partition.reached is not None) and not has_trace


async def cut_replaced(metadata: RemoteLogMetadataManager, partition: IndexedPartition) -> None:
    """Drops the entries from the first one that a rewritten segment has replaced."""
    async with closing(listed_segments(metadata, partition.topic_id_partition)) as listing:
        rewritten = [
            segment
            async for segment in listing
            if segment.generation and segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        ]
    await partition.use(partial(_cut, rewritten))


def _cut(rewritten: Sequence[RemoteLogSegmentMetadata], index: RemoteIndex) -> None:
    for segment in rewritten:
        offset = max(segment.start_offset, index.start_offset or 0)
        covered = index.find_by_offset(offset) if offset <= segment.end_offset else None
        if covered is not None and covered.metadata.segment_id != segment.segment_id:
            index.cut(offset)
            return
