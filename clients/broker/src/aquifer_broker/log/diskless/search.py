"""Searches batches in WAL files by timestamp."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

from aquifer_core.errors import OffsetOutOfRangeError
from aquifer_core.formats.batches.record_batch import RecordBatch

from aquifer_broker.log.base_state import BaseState
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.diskless.batches import WalBatches
from aquifer_broker.log.diskless.records import WalRecords
from aquifer_broker.log.timestamps import in_batch, with_epoch
from aquifer_broker.log.values import TimestampAndOffset


async def search_batches(
    state: BaseState, log: WalRecords, segment: WalBatches, timestamp_ms: int
) -> TimestampAndOffset | None:
    """Returns a segment's first readable record at or after `timestamp_ms`, or None."""
    start_offset = state.local_log_start_offset
    for batch_number in _readable(state, segment):
        if segment.max_timestamps[batch_number] >= timestamp_ms:
            data = await log.records(segment, range(batch_number, batch_number + 1))
            if match := await on_disk(in_batch, RecordBatch(data), start_offset, timestamp_ms):
                return with_epoch(state, match)
    return None


async def find_newest(
    state: BaseState,
    segments: Iterable[WalBatches],
    search: Callable[[int], Awaitable[TimestampAndOffset | None]],
    min_ms: int = -1,
) -> TimestampAndOffset | None:
    """Returns the readable record with the largest timestamp, or None if no record has one.

    Args:
        search: Finds the log's first record at or after a timestamp.
        min_ms: A lower bound for the result's timestamp. Pass the largest timestamp of the log's
            other segments, which are not in `segments`.
    """
    while True:
        newest_ms = min_ms
        for segment in segments:
            batches = _readable(state, segment)
            times_ms = segment.max_timestamps[batches.start : batches.stop]
            newest_ms = max(newest_ms, max(times_ms, default=-1))
        # If the search finds that a WAL file is gone, the local log start rises. The loop then
        # repeats with the batches that are still readable.
        with suppress(OffsetOutOfRangeError):
            return await search(newest_ms) if newest_ms >= 0 else None


def _readable(state: BaseState, segment: WalBatches) -> range:
    """Returns the numbers of a segment's batches between the local start and the high watermark."""
    segment.check()
    return range(*map(segment.number_of, (state.local_log_start_offset, state.high_watermark)))
