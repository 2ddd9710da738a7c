"""Runs of consecutive segments, which `RemoteLogMetadataManager.segment_run` finds for a sequential reader."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from aquifer_core.errors import InternalError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata

__all__ = [
    "MAX_RUN_SEGMENTS",
    "RunsUnsupportedError",
    "SegmentRun",
    "SegmentRuns",
    "bytes_left",
    "trimmed_run",
]

MAX_RUN_SEGMENTS = 16
"""Maximum segments per run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentRun:
    """Contiguous finished segments in one leader epoch, starting at an offset.

    Attributes:
        segments: by start offset; empty when none holds the offset.
        may_have_transactions: whether any finished segment of the epoch from the first one on, or
            any of a later epoch, may have a transaction index; segments outside the lineage count
            too. It is also true if the plugin cannot tell, and undefined if there are no segments.
    """

    segments: tuple[RemoteLogSegmentMetadata, ...]
    may_have_transactions: bool


class RunsUnsupportedError(InternalError):
    """Not raised by Aquifer; kept for callers that catch it."""


@runtime_checkable
class SegmentRuns(Protocol):
    """Finds the next segments of a sequential reader. Every `RemoteLogMetadataManager` does."""

    async def segment_run(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int, max_bytes: int
    ) -> SegmentRun:
        """Returns the run that starts at an offset, as `RemoteLogMetadataManager.segment_run` does."""
        ...


def bytes_left(segment: RemoteLogSegmentMetadata, offset: int) -> int:
    """Estimated bytes from an offset to the segment's end, assuming equal-sized records."""
    offsets = segment.end_offset - segment.start_offset + 1
    return segment.segment_size_bytes * (segment.end_offset - offset + 1) // offsets


def trimmed_run(
    chain: Sequence[tuple[int, int, RemoteLogSegmentMetadata]], offset: int, max_bytes: int
) -> Iterator[RemoteLogSegmentMetadata]:
    """Yields the leading segments of `chain` that form a run from `offset`.

    The run ends at a gap in the offsets, after `MAX_RUN_SEGMENTS`, or once it has `max_bytes`.

    Args:
        chain: each segment's first and last offset in the leader epoch, and the segment. It is
            ordered by first offset, and begins with the segment that holds `offset`.
        offset: the first offset to read.
        max_bytes: approximate size limit, counted from `offset`. It never excludes the first
            segment.
    """
    found_bytes, last_covered_offset = 0, offset - 1
    for first, last, segment in chain[:MAX_RUN_SEGMENTS]:
        if first > last_covered_offset + 1:
            return  # There is a gap before this segment.
        has_first_segment = last_covered_offset >= offset
        if has_first_segment and found_bytes >= max_bytes:
            return
        yield segment
        found_bytes += bytes_left(segment, max(offset, segment.start_offset))
        last_covered_offset = last
