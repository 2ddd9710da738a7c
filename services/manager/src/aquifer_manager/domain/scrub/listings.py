"""Finds stored segments unknown to metadata by merging both listings in offset order."""

from collections import deque
from collections.abc import AsyncIterator

import structlog
from aquifer_core.errors import CorruptDataError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.domain.partitions.segment_pages import segment_pages

logger = structlog.get_logger(__name__)


async def unlisted_segments(
    storage: RemoteStorageManager, metadata: RemoteLogMetadataManager, tip: TopicIdPartition
) -> AsyncIterator[RemoteLogSegmentMetadata]:
    """Yields the partition's segments that are in the store but not in metadata's listing.

    The listing may be stale, so the caller must check each segment again. The store lists segments
    by offset; a segment that comes out of order is reported as unlisted.

    Raises:
        AquiferError: metadata or the store did not respond.
    """
    async with closing(segment_pages(metadata, tip)) as pages:
        listed = _MetadataListing(pages)
        async with closing(_stored(storage, tip, _prefix(tip))) as stored:
            async for segment in stored:
                if not await listed.has(segment):
                    yield segment


async def is_stored(storage: RemoteStorageManager, segment: RemoteLogSegmentMetadata) -> bool:
    """Whether the store still lists a segment."""
    tip = segment.topic_id_partition
    # A segment's keys begin with its start offset, padded to 20 digits.
    prefix = f"{_prefix(tip)}{segment.start_offset:020d}-"
    async with closing(_stored(storage, tip, prefix)) as stored:
        async for candidate in stored:
            if candidate.segment_id == segment.segment_id:
                return True
    return False


class _MetadataListing:
    """Metadata's listing of a partition's segments, read page by page as it is needed.

    It remembers only the ids of the segments at the highest start offset that was asked about.
    """

    def __init__(self, pages: AsyncIterator[list[RemoteLogSegmentMetadata]]) -> None:
        self._pages = pages
        self._ahead: deque[RemoteLogSegmentMetadata] = deque()
        self._start_offset = -1
        self._ids_at_start_offset: set[KafkaUuid] = set()

    async def has(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Advances the listing to the segment's start offset, and returns whether it is listed.

        Call in ascending order of start offset. The listing cannot go back, so the result is False
        for a segment that starts below an earlier one.
        """
        start_offset = segment.start_offset
        if start_offset > self._start_offset:
            # Skip the listed segments that start earlier, and collect those that start here.
            self._start_offset, self._ids_at_start_offset = start_offset, set()
            while await self._has_more() and self._ahead[0].start_offset <= start_offset:
                listed = self._ahead.popleft()
                if listed.start_offset == start_offset:
                    self._ids_at_start_offset.add(listed.segment_id.id)
        return (
            start_offset == self._start_offset
            and segment.segment_id.id in self._ids_at_start_offset
        )

    async def _has_more(self) -> bool:
        if not self._ahead:
            self._ahead.extend(await anext(self._pages, []))
        return bool(self._ahead)


async def _stored(
    storage: RemoteStorageManager, tip: TopicIdPartition, prefix: str
) -> AsyncIterator[RemoteLogSegmentMetadata]:
    """Yields the partition's stored segments under a key prefix, as their manifests describe them.

    Damaged manifests are logged and skipped.
    """
    try:
        async with closing(storage.list_stored_segments(prefix)) as listing:
            async for stored in listing:
                if stored.metadata.topic_id_partition == tip:
                    yield stored.metadata
    except CorruptDataError as error:
        # The listing raises this only after it has yielded all valid manifests. Corrupt segments
        # that metadata knows are checked individually.
        logger.warning("manifests_damaged", topic=tip.topic, partition=tip.partition, error=error)


def _prefix(tip: TopicIdPartition) -> str:
    return f"{tip.topic}-{tip.topic_id}/{tip.partition}/"
