"""Reads a log from an offset, up to the bound of the fetch isolation."""

from collections.abc import Sequence

from aquifer_core.formats.indexes.transaction_index import AbortedTransaction, collect_aborted

from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState
from aquifer_broker.log.values import FetchIsolation, LogRead


async def read_log(
    state: LogState,
    fetch_offset: int,
    max_bytes: int,
    *,
    min_one_batch: bool,
    isolation: FetchIsolation,
) -> LogRead:
    """Reads the file bytes of one segment, from the batch that holds `fetch_offset`.

    The *bound* is the offset up to which `isolation` allows reading. The read stops at a batch
    boundary there, whereas `max_bytes` may cut the last batch short.

    Compaction can leave batches without records. A consumer's read skips such empty batches at its
    start, because KafkaJS, Sarama and kafka-go get stuck on a response without records. If only
    empty batches remain, the consumer gets the last one, so that it advances to the bound. A
    follower (LOG_END) gets all empty batches, because it needs their producer state.

    Raises:
        OffsetOutOfRangeError: The offset is outside the local log.
        OSError: The disk failed.
    """
    state.check_local(fetch_offset, isolation)
    offsets = state.offsets()
    aborted: Sequence[AbortedTransaction] | None = None
    if isolation is FetchIsolation.TXN_COMMITTED:
        aborted = ()
    bound = offsets.bound(isolation)
    located = _locate(state, fetch_offset, bound, isolation) if fetch_offset < bound else None
    if located is None:
        return LogRead(records=b"", offsets=offsets, aborted_transactions=aborted)
    segment, position, first_batch_end, first_offset = located
    segment_end_offset = state.end_of(segment)
    end_position = segment.size_bytes if bound >= segment_end_offset else segment.position_of(bound)
    size = min(max_bytes, end_position - position)
    first_batch_bytes = first_batch_end - position
    if size < first_batch_bytes:
        # A batch larger than the limit is returned alone, or not at all.
        size = first_batch_bytes if min_one_batch and first_batch_end <= end_position else 0
    elif isolation is FetchIsolation.LOG_END and position + size < end_position:
        # A follower would drop a partial last batch, which can be up to half of what is sent.
        size = segment.without_partial_batch(position, size)
    if size > 0 and isolation is FetchIsolation.TXN_COMMITTED:
        # List aborted transactions only from the first batch returned, not from skipped batches.
        # Otherwise the consumer might be told of a transaction whose abort marker it never sees,
        # and would discard that producer's next transaction too.
        aborted = _aborted(state, segment, max(fetch_offset, first_offset), position, size)
    records = await segment.log_file.read(position, size) if size > 0 else b""
    available_bytes = end_position - position
    in_older_segment = bound > segment_end_offset
    return LogRead(records, offsets, aborted, available_bytes, in_older_segment)


def size_between(state: LogState, start_offset: int, end_offset: int) -> int:
    """Logical bytes of the local batches from one offset up to another, exclusive."""
    return sum(
        _logical_end(state, segment, end_offset) - _logical_end(state, segment, start_offset)
        for segment in state.segments.from_offset(start_offset)
        if segment.base_offset < end_offset
    )


def _locate(
    state: LogState, offset: int, bound: int, isolation: FetchIsolation
) -> tuple[LogSegment, int, int, int] | None:
    """Returns the batch at which a read starts, or None if there is none.

    The result is the batch's segment, start position, end position and base offset. Gaps in the
    offsets are skipped. For a consumer, batches without records are skipped too, but the last of
    them is returned if no records follow below `bound`.
    """
    is_follower = isolation is FetchIsolation.LOG_END
    active = state.segments.active
    if is_follower and (recent := active.recent_range(offset)) is not None:
        # The positions of recent batches are in memory, but not their base offsets. A follower's
        # read does not use the base offset, so `offset` stands in for it and the file is not read.
        return active, *recent, offset
    found = None
    for segment in state.segments.from_offset(offset):
        if segment.base_offset >= bound:
            break
        location = segment.find(offset) if is_follower else segment.find_records(offset, bound)
        if location is not None:
            found = segment, location.position, location.end_position, location.base_offset
            if is_follower or not location.is_empty:
                break
    return found


def _logical_end(state: LogState, segment: LogSegment, bound: int) -> int:
    """Returns the size of a segment's batches below the offset `bound`, as consumers receive them."""
    if (summary := state.segments.diskless.get(segment)) is not None:
        return summary.logical_positions[summary.number_of(bound)]
    return segment.size_bytes if bound >= state.end_of(segment) else segment.position_of(bound)


def _aborted(
    state: LogState, first: LogSegment, fetch_offset: int, position: int, size: int
) -> Sequence[AbortedTransaction]:
    upper_bound = first.read_upper_bound(position, size, state.end_of(first))
    return aborted_transactions(state, first.base_offset, fetch_offset, upper_bound)


def local_aborted_transactions(
    state: LogState, fetch_offset: int, upper_bound: int
) -> Sequence[AbortedTransaction]:
    """Aborted transactions of a range, from local segments only."""
    return aborted_transactions(state, state.segments.first.base_offset, fetch_offset, upper_bound)


def aborted_transactions(
    state: LogState, from_base_offset: int, fetch_offset: int, upper_bound: int
) -> Sequence[AbortedTransaction]:
    """Returns the aborted transactions that overlap [fetch_offset, upper_bound).

    They come from the indexes of the segments from `from_base_offset` on.
    """
    aborted: list[AbortedTransaction] = []
    for segment in state.segments.from_offset(from_base_offset):
        overlapping, is_complete = collect_aborted(
            segment.transaction_index.entries, fetch_offset, upper_bound
        )
        aborted += overlapping
        if is_complete:
            break
    return aborted
