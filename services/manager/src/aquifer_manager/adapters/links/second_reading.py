"""Reads a compacted partition on both sides once more, to find out whether its copy has missed a tombstone."""

import asyncio

from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches
from aquifer_core.ids import TopicIdPartition
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.adapters.links.parts import LinkParts
from aquifer_manager.adapters.links.reader import SourceReader
from aquifer_manager.domain.links.tombstones import Comparison


async def compare_further(
    parts: LinkParts,
    where: TopicIdPartition,
    reader: SourceReader,
    comparison: Comparison,
    *,
    copy_end: int,
    source_end: int,
    max_bytes: int,
) -> bool:
    """Advances a comparison by about `max_bytes` of the source. Returns whether it has come to its end."""
    segments = await _segments(parts, where, comparison.offset)
    while max_bytes > 0 and not comparison.is_hopeless:
        offset = comparison.offset
        if offset >= copy_end and (offset >= source_end or not comparison.has_doubt):
            return True
        if (data := await reader.read(offset, 0)) is None:
            return False
        theirs, max_bytes = list(iter_batches(data)), max_bytes - len(data)
        end = max(source_end, copy_end)
        until = min(theirs[-1].next_offset, end) if theirs else end
        while comparison.offset < min(until, copy_end):
            ours, end = await _stored(
                parts, segments, comparison.offset, copy_end, max(len(data), 1 << 20)
            )
            await asyncio.to_thread(comparison.compare, ours, theirs, min(until, end))
        if until > copy_end:
            await asyncio.to_thread(comparison.compare, theirs, theirs, until)
    return comparison.is_hopeless


async def _segments(
    parts: LinkParts, where: TopicIdPartition, offset: int
) -> list[RemoteLogSegmentMetadata]:
    async with closing(parts.metadata.list_remote_log_segments(where)) as listing:
        return [
            segment
            async for segment in listing
            if segment.end_offset >= offset
            and segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        ]


async def _stored(
    parts: LinkParts,
    segments: list[RemoteLogSegmentMetadata],
    offset: int,
    copy_end: int,
    max_bytes: int,
) -> tuple[list[RecordBatch], int]:
    """Returns the copy's next batches, and the offset up to which it has no others."""
    if (segment := next((one for one in segments if one.end_offset >= offset), None)) is None:
        return [], copy_end
    read = parts.storage.fetch_records(segment, max(offset, segment.start_offset), max_bytes)
    async with closing(read) as pieces:
        batches = list(iter_batches(b"".join([piece async for piece in pieces])))
    has_more = batches and batches[-1].next_offset > offset
    return batches, batches[-1].next_offset if has_more else segment.end_offset + 1
