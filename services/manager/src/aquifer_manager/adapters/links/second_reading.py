"""Compares a linked, compacted partition (the copy) with its source, to find a missed tombstone.

The comparison is in *doubt* while the source has removed a value of the copy, and no later record
of that key has been found.
"""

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
    """Advances a comparison by about `max_bytes` of the source. Returns whether it has ended.

    It ends at the copy's end if nothing is in doubt there. Otherwise it searches the source's
    records up to `source_end` for the doubtful keys. It also ends if too many keys are in doubt
    (`is_hopeless`).
    """
    segments = await _segments(parts, where, comparison.offset)
    while max_bytes > 0 and not comparison.is_hopeless:
        offset = comparison.offset
        if offset >= copy_end and (offset >= source_end or not comparison.has_doubt):
            return True
        if (data := await reader.read(offset, 0)) is None:
            return False  # The source has throttled the link.
        source_batches = list(iter_batches(data))
        max_bytes -= len(data)
        end = max(source_end, copy_end)
        # This read covers the offsets below `until`. No batches mean that the source has no more.
        until = min(source_batches[-1].next_offset, end) if source_batches else end
        # The copy's batches for the same offsets may take several reads.
        while comparison.offset < min(until, copy_end):
            copied_batches, copied_until = await _stored(
                parts, segments, comparison.offset, copy_end, max(len(data), 1 << 20)
            )
            await asyncio.to_thread(
                comparison.compare, copied_batches, source_batches, min(until, copied_until)
            )
        if until > copy_end:
            # The copy has no batches here. Comparing the source with itself adds no doubtful key,
            # but finds the later records of the keys that are in doubt.
            await asyncio.to_thread(comparison.compare, source_batches, source_batches, until)
    return comparison.is_hopeless


async def _segments(
    parts: LinkParts, where: TopicIdPartition, offset: int
) -> list[RemoteLogSegmentMetadata]:
    """Lists the copy's finished segments that end at `offset` or later."""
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
    """Returns the copy's batches from `offset` on, and the offset up to which they are complete.

    The batches come from one segment, and have about `max_bytes` at most.
    """
    if (segment := next((one for one in segments if one.end_offset >= offset), None)) is None:
        return [], copy_end
    read = parts.storage.fetch_records(segment, max(offset, segment.start_offset), max_bytes)
    async with closing(read) as pieces:
        batches = list(iter_batches(b"".join([piece async for piece in pieces])))
    if batches and batches[-1].next_offset > offset:
        return batches, batches[-1].next_offset
    # The segment has no record from `offset` on.
    return batches, segment.end_offset + 1
