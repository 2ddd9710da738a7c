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
    """A segment's first readable record at or after a time."""
    start_offset = state.local_log_start_offset
    for number in _readable(state, segment):
        if segment.max_timestamps[number] >= timestamp_ms:
            data = await log.records(segment, range(number, number + 1))
            if match := await on_disk(in_batch, RecordBatch(data), start_offset, timestamp_ms):
                return with_epoch(state, match)
    return None


async def find_newest(
    state: BaseState,
    segments: Iterable[WalBatches],
    search: Callable[[int], Awaitable[TimestampAndOffset | None]],
    min_ms: int = -1,
) -> TimestampAndOffset | None:
    """Finds the record with the largest readable timestamp, using `search`.

    `min_ms` is the largest timestamp outside these segments.
    """
    while True:
        newest_ms = min_ms
        for segment in segments:
            batches = _readable(state, segment)
            times_ms = segment.max_timestamps[batches.start : batches.stop]
            newest_ms = max(newest_ms, max(times_ms, default=-1))
        # The local log start rises if the search finds that a WAL file is gone.
        with suppress(OffsetOutOfRangeError):
            return await search(newest_ms) if newest_ms >= 0 else None


def _readable(state: BaseState, segment: WalBatches) -> range:
    segment.check()
    return range(*map(segment.number_of, (state.local_log_start_offset, state.high_watermark)))
