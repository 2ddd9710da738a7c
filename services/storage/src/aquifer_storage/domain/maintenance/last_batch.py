"""Finds where a segment's data ends, for a segment whose manifest is missing."""

import asyncio
from typing import Final, NamedTuple

from aquifer_core.formats.batches.batch_layout import (
    BATCH_HEADER,
    BATCH_HEADER_BYTES,
    LOG_OVERHEAD_BYTES,
    MAGIC,
    Field,
)

from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.transform.zstd_codec import first_frame

_WINDOW_BYTES: Final = 8 << 20


class LastBatch(NamedTuple):
    """The last offset of a segment's data, and the leader epoch in which it was written."""

    offset: int
    leader_epoch: int


async def find_last_batch(objects: ObjectStore, key: str, size_bytes: int) -> LastBatch | None:
    """Scans a `.log` object, and returns the last offset and leader epoch of its last batch.

    Returns None if the object is encrypted or damaged, or has a compressed chunk of over 8 MiB.
    """
    position, last = 0, None
    while position < size_bytes:
        window = await objects.get(key, position, _WINDOW_BYTES)
        passed_bytes, last = await asyncio.to_thread(_scan, memoryview(window))
        if last is None:
            return None
        position += passed_bytes
    return last if position == size_bytes else None


def _scan(data: memoryview) -> tuple[int, LastBatch | None]:
    """Skips over plain batches and compressed chunks until the data ends or cannot be parsed.

    Returns the number of bytes skipped, and the last batch if there was any. Only the header of a
    plain batch is needed, so the number can exceed `len(data)`.
    """
    position, last = 0, None
    while position < len(data):
        if frame := first_frame(data[position:]):
            # A compressed chunk starts here. Its content must consist of whole batches.
            stored_bytes, content = frame
            passed_bytes, found = _scan(memoryview(content))
            if passed_bytes != len(content) or found is None:
                break
            position, last = position + stored_bytes, found
            continue
        if len(data) - position < BATCH_HEADER_BYTES:
            break
        header = BATCH_HEADER.unpack_from(data, position)
        size_bytes = LOG_OVERHEAD_BYTES + header[Field.LENGTH]
        if header[Field.MAGIC] != MAGIC or size_bytes < BATCH_HEADER_BYTES:
            break
        position += size_bytes
        offset = header[Field.BASE_OFFSET] + header[Field.LAST_OFFSET_DELTA]
        last = LastBatch(offset, header[Field.LEADER_EPOCH])
    return position, last
