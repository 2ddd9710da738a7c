"""Finds where leader epoch lineages diverge and how much of a segment belongs to one.

After an unclean election, a remote segment may begin with records of the new leader's log and end with records
that were given up. Its first part may be the only copy, so readers use it and stop at the divergence.
"""

from collections.abc import AsyncGenerator, AsyncIterable, Mapping, Sequence

from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.segment import RemoteLogSegmentMetadata

__all__ = [
    "batches_until",
    "first_difference",
    "has_records_of",
    "last_offset_in",
    "lineage_entries",
    "readable_until",
    "valid_until",
]


def lineage_entries(lineage: Mapping[int, int]) -> tuple[LeaderEpochEntry, ...]:
    """The entries of a map of leader epoch -> start offset, ascending."""
    return tuple(LeaderEpochEntry(*pair) for pair in sorted(lineage.items()))


def first_difference(
    one: Sequence[LeaderEpochEntry],
    other: Sequence[LeaderEpochEntry],
    first_offset: int,
    last_offset: int,
) -> int | None:
    """The first offset of a range, both ends inclusive, that two lineages wrote in different
    epochs; None when there is none.
    """
    epochs, others = LeaderEpochCache(one), LeaderEpochCache(other)
    borders = {
        entry.start_offset
        for cache in (epochs, others)
        for entry in cache.entries_in_range(first_offset, last_offset + 1)
    }
    for offset in sorted({first_offset, *borders}):
        differs = epochs.epoch_for_offset(offset) != others.epoch_for_offset(offset)
        if differs and offset <= last_offset:
            return offset
    return None


def valid_until(
    segment: RemoteLogSegmentMetadata, lineage: Sequence[LeaderEpochEntry], offset: int
) -> int | None:
    """The last offset up to which a segment matches the lineage; None if it differs at the given offset.

    Equal epoch and offset imply equal records.
    """
    if not segment.start_offset <= offset <= segment.end_offset:
        return None
    differs = first_difference(
        lineage_entries(segment.segment_leader_epochs), lineage, offset, segment.end_offset
    )
    if differs is None:
        return segment.end_offset
    return differs - 1 if differs > offset else None


def last_offset_in(
    segment: RemoteLogSegmentMetadata, lineage: Sequence[LeaderEpochEntry]
) -> int | None:
    """The last offset of a segment that belongs to a lineage; None if none does.

    Offsets below either one's first epoch are not compared: leaders forget the epochs of deleted records.
    """
    if not lineage:
        return None
    first = max(
        segment.start_offset, lineage[0].start_offset, min(segment.segment_leader_epochs.values())
    )
    return valid_until(segment, lineage, first)


def has_records_of(
    segment: RemoteLogSegmentMetadata, lineage: Sequence[LeaderEpochEntry], min_offset: int
) -> bool:
    """Whether the part of a segment that belongs to a lineage reaches an offset."""
    last_offset = last_offset_in(segment, lineage)
    return last_offset is not None and last_offset >= min_offset


def readable_until(
    segment: RemoteLogSegmentMetadata, lineage: Sequence[LeaderEpochEntry], offset: int
) -> int:
    """The last offset that a read may return from a segment that was found by leader epoch and offset.

    Without a lineage, that is the segment's end. If the lineage does not confirm the epoch, only that epoch is read.
    """
    if not lineage:
        return segment.end_offset
    if (last_offset := valid_until(segment, lineage, offset)) is not None:
        return last_offset
    ends = (last for _, last in segment.epoch_ranges().values() if last >= offset)
    return min(ends, default=segment.end_offset)


async def batches_until(
    pieces: AsyncIterable[bytes | memoryview], last_offset: int
) -> AsyncGenerator[bytes]:
    """The record batches of a stream that end at or below an offset. The caller closes the stream.

    Raises:
        CorruptRecordError: the bytes are not record batches.
    """
    pending = bytearray()
    async for piece in pieces:
        pending += piece
        size_bytes, has_ended = _whole_batches(pending, last_offset)
        if size_bytes:
            yield bytes(memoryview(pending)[:size_bytes])
            pending = pending[size_bytes:]
        if has_ended:
            return


def _whole_batches(data: bytearray, last_offset: int) -> tuple[int, bool]:
    """Bytes of the complete batches up to an offset, and whether a later batch follows them."""
    size_bytes = 0
    for batch in iter_batches(data):
        if batch.last_offset > last_offset:
            return size_bytes, True
        size_bytes += batch.size_bytes
    return size_bytes, False
