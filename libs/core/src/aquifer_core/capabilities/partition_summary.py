"""Optional RemoteLogMetadataManager capability: summaries of many partitions in one call."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

from aquifer_core.errors import InternalError
from aquifer_core.ids import TopicIdPartition

__all__ = ["MAX_SUMMARIES", "PartitionSummaries", "PartitionSummary", "SummariesUnsupportedError"]

MAX_SUMMARIES = 1000
"""Maximum partitions per request."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionSummary:
    """Aggregates of a partition's remote metadata, from one snapshot.

    Attributes:
        version: increases with every change; 0 for an unknown partition.
        earliest_log_offset: recorded log start offset; None: never recorded.
        segments: number of segments that are not fully deleted.
        unfinished_segments: how many of those are not in COPY_SEGMENT_FINISHED.
        oldest_timestamp_ms: lowest max timestamp of any segment, using its event time if unknown;
            -1 without segments.
        highest_end_offset: of all segments; -1: no segment.
        highest_offsets: by leader epoch, the highest offset ever finished.
        generation: the highest of any finished segment; it rises whenever segments are replaced.
    """

    version: int
    earliest_log_offset: int | None = None
    segments: int = 0
    unfinished_segments: int = 0
    oldest_timestamp_ms: int = -1
    highest_end_offset: int = -1
    highest_offsets: Mapping[int, int] = field(default_factory=dict)
    generation: int = 0


class SummariesUnsupportedError(InternalError):
    """Not raised by Aquifer; kept for callers that catch it."""


@runtime_checkable
class PartitionSummaries(Protocol):
    """Summarizes many partitions in one call.

    The interface has no default for this. The KIP's methods tell neither a partition's version nor the leader epochs
    of its deleted segments, and counting its segments would list the whole log.
    """

    async def partition_summaries(
        self, partitions: Sequence[tuple[TopicIdPartition, int | None]]
    ) -> list[PartitionSummary | None]:
        """Summaries in request order; idempotent.

        Args:
            partitions: at most `MAX_SUMMARIES`, each with the version that the caller knows, or None.

        Returns:
            None for a partition that still has the version that the caller knows.

        Raises:
            InvalidRequestError: too many partitions.
            RemoteStorageUnavailableError: the metadata is unavailable.
        """
        ...
