"""Public names for listings from an offset. Aquifer itself calls the method of `RemoteLogMetadataManager`."""

from collections.abc import AsyncIterator
from typing import Protocol, runtime_checkable

from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata

__all__ = ["SegmentListings", "segments_from"]


@runtime_checkable
class SegmentListings(Protocol):
    """Lists segments from an offset. Every `RemoteLogMetadataManager` does."""

    def list_remote_log_segments_from(
        self, topic_id_partition: TopicIdPartition, start_offset: int
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        """Lists the segments that start at or after an offset, as `RemoteLogMetadataManager` does."""
        ...


def segments_from(
    metadata: SegmentListings, tip: TopicIdPartition, start_offset: int
) -> AsyncIterator[RemoteLogSegmentMetadata]:
    """Lists the segments that start at or after an offset."""
    return metadata.list_remote_log_segments_from(tip, start_offset)
