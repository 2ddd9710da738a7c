"""Builds a classic segment for tiering from a diskless one, from any batch on.

Replicas roll independently, so a new leader's segment may begin with batches whose WAL files
are gone. Only the rest of it is exported.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Final

from aquifer_core.formats.indexes import transaction_index
from aquifer_core.formats.indexes.builder import IndexBuilder
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.remote_log.local_log import RolledSegment
from aquifer_core.segment import LogSegmentData

from aquifer_broker.log.diskless.batches import WalBatches
from aquifer_broker.log.diskless.records import WalRecords

_READ_BYTES: Final = 4 << 20
# Each of these steps takes a few milliseconds.
_READ_BATCHES: Final = 256
_INDEXED_BATCHES: Final = 2048
_PIECE_BYTES: Final = 1 << 20


class _MaterialisedSource:
    """The `.log` bytes of an upload, which are read from WAL files as they are needed.

    `batches` is the range of batch numbers in `segment` to upload.
    """

    def __init__(self, log: WalRecords, segment: WalBatches, batches: range) -> None:
        self.size_bytes = segment.size_of(batches)
        self._log = log
        self._segment = segment
        self._batches = batches

    async def chunks(self) -> AsyncIterator[bytes | memoryview]:
        """Yields the bytes of the batches in order, in pieces of at most 1 MiB."""
        segment, remaining = self._segment, self._batches
        while remaining:
            requested = segment.limited(remaining[:_READ_BATCHES], _READ_BYTES)
            data = await self._log.records(segment, requested)
            # The read may return fewer batches than requested, so its size says how many are done.
            received = segment.limited(remaining, len(data))
            remaining = remaining[len(received) :]
            for start in range(0, len(data), _PIECE_BYTES):
                yield memoryview(data)[start : start + _PIECE_BYTES]
            await asyncio.sleep(0)


def describe_from(
    segment: WalBatches, offset: int, aborted: Iterable[AbortedTransaction], max_timestamp_ms: int
) -> RolledSegment:
    """Describes the part of a rolled segment that starts with the batch holding an offset."""
    segment.check()
    batches = range(segment.number_of(offset), len(segment.files))
    base_offset = segment.offsets[batches.start]
    return RolledSegment(
        base_offset=base_offset,
        end_offset=segment.end_offset - 1,
        size_bytes=segment.size_of(batches),
        max_timestamp_ms=max_timestamp_ms,
        has_aborted_transactions=any(
            transaction.last_offset >= base_offset for transaction in aborted
        ),
    )


async def materialised_data(
    log: WalRecords,
    segment: WalBatches,
    offset: int,
    *,
    aborted: Iterable[AbortedTransaction],
    interval_bytes: int,
    leader_epochs: bytes,
    producer_snapshot: bytes | None,
) -> LogSegmentData:
    """Returns the log and indexes to upload for a segment, from the batch that holds `offset` on.

    The indexes are built at once. The records are read from WAL files as they are uploaded.
    """
    segment.check()
    batches = range(segment.number_of(offset), len(segment.files))
    transactions = b"".join(
        transaction_index.encode_entry(transaction)
        for transaction in aborted
        if transaction.last_offset >= segment.offsets[batches.start]
    )
    offsets, times = await _indexes(segment, batches, interval_bytes)
    return LogSegmentData(
        log_segment=_MaterialisedSource(log, segment, batches),
        offset_index=offsets,
        time_index=times,
        transaction_index=transactions or None,
        producer_snapshot=producer_snapshot,
        leader_epochs=leader_epochs,
    )


async def _indexes(segment: WalBatches, batches: range, interval_bytes: int) -> tuple[bytes, bytes]:
    """Builds the offset index and the time index for a range of a segment's batch numbers."""
    indexes = IndexBuilder(segment.offsets[batches.start], interval_bytes)
    start = segment.logical_positions[batches.start]
    for number in batches:
        if (number + 1) % _INDEXED_BATCHES == 0:
            # A large segment must not block the event loop.
            await asyncio.sleep(0)
        indexes.add(
            segment.logical_positions[number] - start,
            segment.offsets[number + 1] - 1,
            segment.max_timestamps[number],
        )
    return indexes.finish()
