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
    """Reads file bytes from the batch that holds an offset, of one segment.

    Only the size limit can truncate the last batch, never the offset bound.

    For a consumer, empty batches at the start count as a gap: KafkaJS, Sarama and kafka-go do not
    get past a response without records. If no records follow, it gets the last empty batch, which
    takes its position to the bound. A follower (LOG_END) gets them all, for their producer state.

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
    segment, position, first_end, first_offset = located
    segment_end = state.end_of(segment)
    end = segment.size_bytes if bound >= segment_end else segment.position_of(bound)
    size = min(max_bytes, end - position)
    if size < first_end - position:
        # A batch larger than the limit is returned alone, or not at all.
        size = first_end - position if min_one_batch and first_end <= end else 0
    elif isolation is FetchIsolation.LOG_END and position + size < end:
        # A follower would drop the rest, which with large batches is up to half of what is sent.
        size = segment.without_partial_batch(position, size)
    if size > 0 and isolation is FetchIsolation.TXN_COMMITTED:
        # A transaction whose marker was skipped would look unfinished, and hide its producer's next one.
        aborted = _aborted(state, segment, max(fetch_offset, first_offset), position, size)
    records = await segment.log_file.read(position, size) if size > 0 else b""
    return LogRead(records, offsets, aborted, end - position, bound > segment_end)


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
    """The batch at which a read starts: its segment, start, end and base offset. Gaps are skipped.

    A follower's read needs no base offset, and gets the fetch offset near the log end.
    """
    is_follower = isolation is FetchIsolation.LOG_END
    active = state.segments.active
    if is_follower and (recent := active.recent_range(offset)) is not None:
        return active, *recent, offset
    start = None
    for segment in state.segments.from_offset(offset):
        if segment.base_offset >= bound:
            break
        location = segment.find(offset) if is_follower else segment.find_records(offset, bound)
        if location is not None:
            start = segment, location.position, location.end_position, location.base_offset
            if is_follower or not location.is_empty:
                break
    return start


def _logical_end(state: LogState, segment: LogSegment, bound: int) -> int:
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
    """The aborted transactions that overlap [fetch_offset, upper_bound), from the indexes of the
    segments from `from_base_offset` on.
    """
    aborted: list[AbortedTransaction] = []
    for segment in state.segments.from_offset(from_base_offset):
        chosen, complete = collect_aborted(
            segment.transaction_index.entries, fetch_offset, upper_bound
        )
        aborted += chosen
        if complete:
            break
    return aborted
