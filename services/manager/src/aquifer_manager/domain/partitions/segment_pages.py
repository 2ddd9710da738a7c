"""Pages through a segment listing without keeping a stream open."""

from collections.abc import AsyncIterator
from typing import Final

from aquifer_core.errors import ErrorReason, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata

_PAGE: Final = 500
"""The metadata service's page size."""


async def listed_segments(
    metadata: RemoteLogMetadataManager, tip: TopicIdPartition, start_offset: int = 0
) -> AsyncIterator[RemoteLogSegmentMetadata]:
    """Segments from an offset on, by start offset; none of a partition whose deletion has finished.

    Raises:
        AquiferError: metadata did not respond.
    """
    try:
        async with closing(metadata.list_remote_log_segments_from(tip, start_offset)) as listing:
            async for segment in listing:
                yield segment
    except RemoteResourceNotFoundError as error:
        if error.reason is not ErrorReason.PARTITION_NOT_FOUND:
            raise


async def segment_pages(
    metadata: RemoteLogMetadataManager, tip: TopicIdPartition
) -> AsyncIterator[list[RemoteLogSegmentMetadata]]:
    """Lazily yields pages of at most 500 segments, by start offset.

    Concurrent changes to earlier pages are not seen.

    Raises:
        AquiferError: metadata did not respond.
    """
    start_offset, yielded_ids = 0, set[KafkaUuid]()
    while True:
        page: list[RemoteLogSegmentMetadata] = []
        async with closing(listed_segments(metadata, tip, start_offset)) as listing:
            async for segment in listing:
                if segment.segment_id.id not in yielded_ids:
                    page.append(segment)
                    if len(page) == _PAGE:
                        break
        if page:
            yield page
        if len(page) < _PAGE:
            return
        last_start = page[-1].start_offset
        # Several segments may begin at one offset, so the next listing starts at the same offset
        # and skips the segments there that were already yielded.
        if last_start != start_offset:
            yielded_ids = set()
        yielded_ids |= {
            segment.segment_id.id for segment in page if segment.start_offset == last_start
        }
        start_offset = last_start
