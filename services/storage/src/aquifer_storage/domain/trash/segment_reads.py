"""Reads the batches and indexes of the segments that a restore has to look into."""

from collections.abc import AsyncIterator
from typing import Final

from aquifer_core.errors import ErrorReason, RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import IndexType, RemoteLogSegmentMetadata

_READ_BYTES: Final = 2 << 20


async def read_bytes(
    storage: RemoteStorageManager, segment: RemoteLogSegmentMetadata, positions: range
) -> bytes:
    """Returns a part of a segment's log."""
    async with closing(storage.fetch_log_segment(segment, positions.start, positions[-1])) as read:
        return b"".join([piece async for piece in read])


async def read_batches(
    storage: RemoteStorageManager, segment: RemoteLogSegmentMetadata, end_offset: int
) -> AsyncIterator[list[RecordBatch]]:
    """Yields a segment's batches that begin at or before `end_offset`, one list per read.

    A batch that a read cuts off is completed by the next read, so a list may be empty.
    """
    incomplete_batch, positions = b"", range(segment.segment_size_bytes)
    for start in positions[::_READ_BYTES]:
        data = incomplete_batch + await read_bytes(
            storage, segment, positions[start : start + _READ_BYTES]
        )
        found = list(iter_batches(data))
        incomplete_batch = data[sum(batch.size_bytes for batch in found) :]
        yield [batch for batch in found if batch.base_offset <= end_offset]
        if found and found[-1].last_offset >= end_offset:
            return


async def read_index(
    storage: RemoteStorageManager, segment: RemoteLogSegmentMetadata, kind: IndexType
) -> bytes | None:
    """Returns an index, or None if the segment was stored without it."""
    try:
        return await storage.fetch_index(segment, kind)
    except RemoteResourceNotFoundError as error:
        if error.reason is not ErrorReason.INDEX_NOT_FOUND:
            raise
        return None
