"""Searches the local log by timestamp."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

import structlog
from aquifer_core.errors import CorruptRecordError, OffsetOutOfRangeError
from aquifer_core.formats.batches.record_batch import RecordBatch, TimestampType
from aquifer_core.formats.batches.record_search import first_record_since

from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.diskless.log import DisklessLog
from aquifer_broker.log.diskless.segment import DisklessSegment
from aquifer_broker.log.segments.batch_scan import find_batch, next_batch, read_batch
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState
from aquifer_broker.log.values import TimestampAndOffset

logger = structlog.get_logger(__name__)


async def find_by_timestamp(
    state: LogState, diskless: DisklessLog, timestamp_ms: int
) -> TimestampAndOffset | None:
    """First record at or after a time, from the local log start on."""
    start_offset = state.local_log_start_offset
    for segment in state.segments_in_step(start_offset):
        if segment.max_timestamp_ms < timestamp_ms:
            continue
        if (summary := state.segments.diskless.get(segment)) is not None:
            if record := await _search_diskless(state, diskless, summary, timestamp_ms):
                return record
            continue
        entry = segment.time_index.lookup(timestamp_ms)
        position = segment.offset_index.lookup(max(entry.offset, start_offset)).position
        search = partial(_search, segment, position, start_offset, timestamp_ms)
        found = await _in_thread(segment, search)
        if found is not None:
            return _with_epoch(state, found)
    return None


async def find_max_timestamp(state: LogState, diskless: DisklessLog) -> TimestampAndOffset | None:
    """The record with the largest timestamp; of several the first. None when no record has a timestamp."""
    while state.segments.diskless:
        newest_ms = max(_newest_readable_ms(state, segment) for segment in state.segments)
        # The local log start rises if the search finds that a WAL file is gone.
        with suppress(OffsetOutOfRangeError):
            return await find_by_timestamp(state, diskless, newest_ms) if newest_ms >= 0 else None
    segments = [segment for segment in state.segments if segment.max_timestamp_ms >= 0]
    if not segments:
        return None
    segment = max(segments, key=lambda each: each.max_timestamp_ms)
    position = segment.offset_index.lookup(segment.offset_of_max_timestamp).position
    timestamp_ms, last_offset = segment.max_timestamp_ms, segment.offset_of_max_timestamp
    search = partial(_search_batch, segment, position, last_offset, timestamp_ms)
    found = await _in_thread(segment, search)
    return None if found is None else _with_epoch(state, found)


def _readable(state: LogState, segment: DisklessSegment) -> range:
    segment.check()
    return range(*map(segment.number_of, (state.local_log_start_offset, state.high_watermark)))


def _newest_readable_ms(state: LogState, segment: LogSegment) -> int:
    if (summary := state.segments.diskless.get(segment)) is None:
        return segment.max_timestamp_ms
    batches = _readable(state, summary)
    return max(summary.max_timestamps[batches.start : batches.stop], default=-1)


async def _search_diskless(
    state: LogState, diskless: DisklessLog, segment: DisklessSegment, timestamp_ms: int
) -> TimestampAndOffset | None:
    start_offset = state.local_log_start_offset
    for number in _readable(state, segment):
        if segment.max_timestamps[number] >= timestamp_ms:
            data = await diskless.records(segment, range(number, number + 1), keep=False)
            if found := await on_disk(_in_batch, RecordBatch(data), start_offset, timestamp_ms):
                return _with_epoch(state, found)
    return None


async def _in_thread(
    segment: LogSegment, search: Callable[[], tuple[int, int] | None]
) -> tuple[int, int] | None:
    with segment.log_file.pinned():
        return await on_disk(search)


def _search(
    segment: LogSegment, position: int, start_offset: int, timestamp_ms: int
) -> tuple[int, int] | None:
    place = find_batch(segment.log_file, position, start_offset)
    while place is not None:
        if place.max_timestamp_ms >= timestamp_ms:
            found = _in_batch(read_batch(segment.log_file, place), start_offset, timestamp_ms)
            if found is not None:
                return found
        place = next_batch(segment.log_file, place.end_position)
    return None


def _search_batch(
    segment: LogSegment, position: int, last_offset: int, timestamp_ms: int
) -> tuple[int, int] | None:
    place = find_batch(segment.log_file, position, last_offset)
    if place is None:
        return None
    return _in_batch(read_batch(segment.log_file, place), place.base_offset, timestamp_ms)


def _in_batch(batch: RecordBatch, start_offset: int, timestamp_ms: int) -> tuple[int, int] | None:
    """(timestamp, offset) of the first matching record."""
    if batch.timestamp_type is TimestampType.LOG_APPEND_TIME:
        return batch.max_timestamp_ms, max(batch.base_offset, start_offset)
    try:
        return first_record_since(batch, timestamp_ms, start_offset)
    except CorruptRecordError as error:
        # Its records are unvalidated; a consumer that starts at this batch misses none that it asked for.
        logger.warning("batch_not_opened", base_offset=batch.base_offset, error=error.message)
        return batch.max_timestamp_ms, max(batch.base_offset, start_offset)


def _with_epoch(state: LogState, found: tuple[int, int]) -> TimestampAndOffset:
    timestamp_ms, offset = found
    return TimestampAndOffset(
        timestamp_ms=timestamp_ms,
        offset=offset,
        leader_epoch=state.leader_epochs.epoch_for_offset(offset),
    )
