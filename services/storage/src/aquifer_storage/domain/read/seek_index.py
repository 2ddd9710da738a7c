"""Rewrites an offset index so that a lookup does not begin a chunk early.

An entry of Kafka's index has the last offset of its batch. A lookup of any other offset in that
batch finds the entry before it, and with large batches the reader then downloads a whole chunk only
to skip it.
"""

from bisect import bisect_left

from aquifer_core.formats.indexes.offset_index import (
    OFFSET_INDEX_ENTRY_BYTES,
    OffsetIndex,
    encode_entry,
)
from aquifer_core.formats.indexes.remote_log_index import RemoteLogIndex


def with_chunk_starts(data: bytes, base_offset: int, table: RemoteLogIndex) -> bytes:
    """Returns the offset index `data`, with a lower offset in each entry that points at a chunk.

    For example, a chunk begins with a batch of offsets 100 to 149. Kafka's entry for that position
    has offset 149, and gets offset 100. A lookup of offset 120 then finds this chunk, and not the
    one before it.

    An entry is changed only if the offsets stay strictly ascending. No entry is added.
    """
    index, changed = OffsetIndex(data, base_offset), bytearray(data)
    slots = range(len(index))
    for number in range(1, len(table)):
        position, first_offset = table.start_position(number), table.entries[number].first_offset
        slot = bisect_left(slots, position, key=lambda slot: index[slot].position)
        if slot == len(index) or index[slot].position != position:
            continue  # No entry points at this chunk's start.
        previous_offset = index[slot - 1].offset if slot else base_offset
        if previous_offset < first_offset < index[slot].offset:
            start = slot * OFFSET_INDEX_ENTRY_BYTES
            entry = encode_entry(first_offset - base_offset, position)
            changed[start : start + OFFSET_INDEX_ENTRY_BYTES] = entry
    return bytes(changed)
