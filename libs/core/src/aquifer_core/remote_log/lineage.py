"""Finds where leader epoch lineages diverge and how much of a segment belongs to one.

A *lineage* is a log's leader epochs with their start offsets. After an unclean election, a remote
segment may begin with records of the new leader's log and end with records that were given up. Its
first part may be the only copy, so readers use it and stop at the divergence.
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
    """Returns the first offset in a range that two lineages assign to different epochs, or None.

    Both ends of the range are inclusive.
    """
    one_cache, other_cache = LeaderEpochCache(one), LeaderEpochCache(other)
    # The lineages can begin to differ only at `first_offset`, or where either one starts an epoch.
    epoch_starts = {
        entry.start_offset
        for cache in (one_cache, other_cache)
        for entry in cache.entries_in_range(first_offset, last_offset + 1)
    }
    for offset in sorted({first_offset, *epoch_starts}):
        differs = one_cache.epoch_for_offset(offset) != other_cache.epoch_for_offset(offset)
        if differs and offset <= last_offset:
            return offset
    return None


def valid_until(
    segment: RemoteLogSegmentMetadata, lineage: Sequence[LeaderEpochEntry], offset: int
) -> int | None:
    """Returns the last offset up to which a segment matches the lineage, from `offset` on.

    Returns None if the segment lacks `offset`, or already differs there. Only epochs are compared,
    because equal epoch and offset imply equal records.
    """
    if not segment.start_offset <= offset <= segment.end_offset:
        return None
    diverges_at = first_difference(
        lineage_entries(segment.segment_leader_epochs), lineage, offset, segment.end_offset
    )
    if diverges_at is None:
        return segment.end_offset
    return diverges_at - 1 if diverges_at > offset else None


def last_offset_in(
    segment: RemoteLogSegmentMetadata, lineage: Sequence[LeaderEpochEntry]
) -> int | None:
    """Returns the last offset of a segment that belongs to a lineage; None if none does.

    Offsets below the first epoch of the segment or of the lineage are not compared, because leaders
    forget the epochs of deleted records.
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
    """Returns the last offset that a read from `offset` may return from a segment.

    The result is the last offset at which the segment still matches the lineage. Without a lineage,
    it is the segment's end.

    The caller must have found the segment by leader epoch and offset. If the segment nevertheless
    differs from the lineage at `offset`, the read is limited to the segment's epoch at `offset`.
    """
    if not lineage:
        return segment.end_offset
    if (last_offset := valid_until(segment, lineage, offset)) is not None:
        return last_offset
    epoch_ends = (last for _, last in segment.epoch_ranges().values() if last >= offset)
    return min(epoch_ends, default=segment.end_offset)


async def batches_until(
    pieces: AsyncIterable[bytes | memoryview], last_offset: int
) -> AsyncGenerator[bytes]:
    """Yields the whole batches of a byte stream, and stops before one that passes `last_offset`.

    A piece of the stream may end within a batch. The caller closes the stream.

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
    """Measures the leading whole batches that end at or below `last_offset`.

    Returns their size in bytes, and whether a whole batch that passes `last_offset` follows them.
    """
    size_bytes = 0
    for batch in iter_batches(data):
        if batch.last_offset > last_offset:
            return size_bytes, True
        size_bytes += batch.size_bytes
    return size_bytes, False
