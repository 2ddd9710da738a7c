"""Searches the local log by timestamp."""

from collections.abc import Callable
from functools import partial

from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.diskless.log import DisklessLog
from aquifer_broker.log.diskless.search import find_newest, search_batches
from aquifer_broker.log.segments.batch_scan import find_batch, next_batch, read_batch
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState
from aquifer_broker.log.timestamps import in_batch, with_epoch
from aquifer_broker.log.values import TimestampAndOffset


async def find_by_timestamp(
    state: LogState, diskless: DisklessLog, timestamp_ms: int
) -> TimestampAndOffset | None:
    """Returns the first record of the local log at or after `timestamp_ms`, or None.

    A segment of placeholders is searched through its summary, the in-memory index of its batches in
    WAL files. Any other segment is searched through its time index.
    """
    start_offset = state.local_log_start_offset
    for segment in state.segments_in_step(start_offset):
        if segment.max_timestamp_ms < timestamp_ms:
            continue
        if (summary := state.segments.diskless.get(segment)) is not None:
            if record := await search_batches(state, diskless, summary, timestamp_ms):
                return record
            continue
        entry = segment.time_index.lookup(timestamp_ms)
        position = segment.offset_index.lookup(max(entry.offset, start_offset)).position
        search = partial(_search, segment, position, start_offset, timestamp_ms)
        if (match := await _in_thread(segment, search)) is not None:
            return with_epoch(state, match)
    return None


async def find_max_timestamp(state: LogState, diskless: DisklessLog) -> TimestampAndOffset | None:
    """Returns the first record with the log's largest timestamp, or None if no record has one.

    A segment of placeholders has a *summary*, an in-memory index of its batches in WAL files, which
    gives their timestamps. Any other segment has its records *inline*, in its own file.
    """
    if summaries := state.segments.diskless:
        inline_segments_max_ms = [
            segment.max_timestamp_ms for segment in state.segments if segment not in summaries
        ]
        search = partial(find_by_timestamp, state, diskless)
        return await find_newest(
            state, summaries.values(), search, max(inline_segments_max_ms, default=-1)
        )
    # All segments are inline. Each knows which of its batches has its largest timestamp.
    segments = [segment for segment in state.segments if segment.max_timestamp_ms >= 0]
    if not segments:
        return None
    segment = max(segments, key=lambda candidate: candidate.max_timestamp_ms)
    position = segment.offset_index.lookup(segment.offset_of_max_timestamp).position
    timestamp_ms, last_offset = segment.max_timestamp_ms, segment.offset_of_max_timestamp
    match = await _in_thread(
        segment, partial(_search_batch, segment, position, last_offset, timestamp_ms)
    )
    return None if match is None else with_epoch(state, match)


async def _in_thread(
    segment: LogSegment, search: Callable[[], tuple[int, int] | None]
) -> tuple[int, int] | None:
    with segment.log_file.pinned():
        return await on_disk(search)


def _search(
    segment: LogSegment, position: int, start_offset: int, timestamp_ms: int
) -> tuple[int, int] | None:
    """Scans a segment from `position` for the first record at or after a time and an offset. Blocks.

    Returns the record's timestamp and offset, or None.
    """
    location = find_batch(segment.log_file, position, start_offset)
    while location is not None:
        if location.max_timestamp_ms >= timestamp_ms:
            match = in_batch(read_batch(segment.log_file, location), start_offset, timestamp_ms)
            if match is not None:
                return match
        location = next_batch(segment.log_file, location.end_position)
    return None


def _search_batch(
    segment: LogSegment, position: int, last_offset: int, timestamp_ms: int
) -> tuple[int, int] | None:
    """Searches only the batch that holds `last_offset` for a record at or after a time. Blocks.

    The scan for that batch starts at `position`. Returns the record's timestamp and offset, or
    None.
    """
    location = find_batch(segment.log_file, position, last_offset)
    if location is None:
        return None
    return in_batch(read_batch(segment.log_file, location), location.base_offset, timestamp_ms)
