"""Presents a diskless segment, from any batch on, as a classic segment for tiering.

Replicas roll independently, so a new leader's segment may begin with batches whose WAL files
are gone. Only the rest of it is exported.
"""

from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Final

from aquifer_core.formats.indexes import offset_index, time_index, transaction_index
from aquifer_core.remote_log.local_log import RolledSegment
from aquifer_core.segment import LogSegmentData

from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.diskless.log import DisklessLog
from aquifer_broker.log.diskless.segment import DisklessSegment

_READ_BYTES: Final = 4 << 20
_PIECE_BYTES: Final = 1 << 20


class _MaterialisedSource:
    def __init__(self, log: DisklessLog, segment: DisklessSegment, batches: range) -> None:
        self.size_bytes = segment.size_of(batches)
        self._log = log
        self._segment = segment
        self._batches = batches

    async def chunks(self) -> AsyncIterator[bytes | memoryview]:
        segment, rest = self._segment, self._batches
        while rest:
            data = await self._log.records(segment, segment.limited(rest, _READ_BYTES), keep=False)
            rest = rest[len(segment.limited(rest, len(data))) :]
            for start in range(0, len(data), _PIECE_BYTES):
                yield memoryview(data)[start : start + _PIECE_BYTES]


def describe_from(segment: DisklessSegment, offset: int, whole: RolledSegment) -> RolledSegment:
    """Describes the part of a segment that starts with the batch holding an offset."""
    segment.check()
    batches = range(segment.number_of(offset), len(segment.files))
    return replace(
        whole,
        base_offset=segment.offsets[batches.start],
        size_bytes=segment.size_of(batches),
        has_aborted_transactions=bool(_aborted(segment, batches)),
    )


async def materialised_data(
    log: DisklessLog,
    segment: DisklessSegment,
    offset: int,
    data: LogSegmentData,
    interval_bytes: int,
) -> LogSegmentData:
    """Replaces the log and indexes in the placeholder segment's `data`."""
    segment.check()
    batches = range(segment.number_of(offset), len(segment.files))
    aborted = _aborted(segment, batches)
    offsets, times = await on_disk(_indexes, segment, batches, interval_bytes)
    return replace(
        data,
        log_segment=_MaterialisedSource(log, segment, batches),
        offset_index=offsets,
        time_index=times,
        transaction_index=aborted or None,
    )


def _aborted(segment: DisklessSegment, batches: range) -> bytes:
    return b"".join(
        transaction_index.encode_entry(each)
        for each in segment.segment.transaction_index.entries
        if each.last_offset >= segment.offsets[batches.start]
    )


def _indexes(segment: DisklessSegment, batches: range, interval_bytes: int) -> tuple[bytes, bytes]:
    """The offset and time index, by the rule of `LogSegment.index_batch`."""
    offsets, times = bytearray(), bytearray()
    indexed_position, indexed_ms, newest = 0, -1, (-1, 0)
    for number in batches:
        position = segment.size_of(range(batches.start, number))
        last_offset = segment.offsets[number + 1] - 1 - segment.offsets[batches.start]
        if segment.max_timestamps[number] > newest[0]:
            newest = (segment.max_timestamps[number], last_offset)
        is_due = position - indexed_position > interval_bytes
        if is_due:
            offsets += offset_index.encode_entry(last_offset, position)
            indexed_position = position
        if (is_due or number == batches[-1]) and newest[0] > indexed_ms:
            times += time_index.encode_entry(*newest)
            indexed_ms = newest[0]
    return bytes(offsets), bytes(times)
