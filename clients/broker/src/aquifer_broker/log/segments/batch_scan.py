"""Scans the batch headers of a `.log` file."""

import struct
from typing import Final, NamedTuple

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.batch_layout import BATCH_HEADER_BYTES, LOG_OVERHEAD_BYTES, MAGIC
from aquifer_core.formats.batches.record_batch import RecordBatch

from aquifer_broker.log.segments.log_file import LogFile

_HEADER: Final = struct.Struct(">qiibIhiqqq")
# One read serves the headers of small batches; index entries are about 4 KiB apart.
_WINDOW_BYTES: Final = 8192
# Base offset, length and last offset delta of a batch that is only a header.
_EMPTY_BATCH: Final = struct.Struct(">qi11xi34x")
_EMPTY_WINDOW_BYTES: Final = 256 * BATCH_HEADER_BYTES


class BatchLocation(NamedTuple):
    """Where a batch is in its file."""

    position: int
    end_position: int
    base_offset: int
    last_offset: int
    max_timestamp_ms: int
    producer_id: int
    leader_epoch: int

    @property
    def is_empty(self) -> bool:
        """Whether compaction left only the header."""
        return self.end_position - self.position == BATCH_HEADER_BYTES


def find_batch(file: LogFile, position: int, offset: int) -> BatchLocation | None:
    """Scans from the batch at `position` to the first whose last offset is at least `offset`.

    Returns None if there is none.

    Raises:
        CorruptRecordError: No valid batch starts at a batch boundary.
    """
    # `window` caches the file's bytes from `window_position` on, so one read serves many headers.
    window, window_position = b"", position
    while position + BATCH_HEADER_BYTES <= file.size_bytes:
        if position - window_position + BATCH_HEADER_BYTES > len(window):
            window, window_position = file.read_now(position, _WINDOW_BYTES), position
        location = _location(file, window, position - window_position, position)
        if location is None or location.last_offset >= offset:
            return location
        position = location.end_position
    return None


def next_batch(file: LogFile, position: int) -> BatchLocation | None:
    """The batch at a batch boundary; None at the end of the file and for a batch that is truncated.

    Raises:
        CorruptRecordError: No valid batch starts there.
    """
    header = file.read_now(position, BATCH_HEADER_BYTES)
    if len(header) < BATCH_HEADER_BYTES:
        return None
    return _location(file, header, 0, position)


def last_empty_batch(file: LogFile, first: BatchLocation, bound: int) -> BatchLocation:
    """Returns the last of the consecutive empty batches from `first` on that lie below `bound`.

    An empty batch is only a header, so a run of them can be read as fixed-size entries.

    Raises:
        CorruptRecordError: That batch is invalid.
    """
    # The position after the last empty batch found so far. That batch begins one header earlier.
    run_end = first.end_position
    while len(window := file.read_now(run_end, _EMPTY_WINDOW_BYTES)) >= BATCH_HEADER_BYTES:
        whole_headers = window[: len(window) - len(window) % BATCH_HEADER_BYTES]
        for base_offset, length, last_delta in _EMPTY_BATCH.iter_unpack(whole_headers):
            has_records = length != BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES
            if has_records or base_offset + last_delta >= bound:
                return next_batch(file, run_end - BATCH_HEADER_BYTES) or first
            run_end += BATCH_HEADER_BYTES
    return next_batch(file, run_end - BATCH_HEADER_BYTES) or first


def read_batch(file: LogFile, location: BatchLocation) -> RecordBatch:
    """Reads the whole batch at a location.

    Raises:
        CorruptRecordError: The bytes are not a valid batch.
    """
    return RecordBatch(file.read_now(location.position, location.end_position - location.position))


def _location(file: LogFile, window: bytes, index: int, position: int) -> BatchLocation | None:
    """Parses the batch header at `index` of `window`, which is at `position` in the file.

    Returns None if the header or the batch is incomplete, and raises `CorruptRecordError` if the
    header is invalid.
    """
    if len(window) - index < BATCH_HEADER_BYTES:
        return None
    fields = _HEADER.unpack_from(window, index)
    base, length, leader_epoch, magic, _, _, last_delta, _, max_timestamp_ms, producer_id = fields
    if magic != MAGIC or length < BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES or last_delta < 0:
        raise CorruptRecordError(f"{file.path.name}: no record batch at position {position}")
    end = position + LOG_OVERHEAD_BYTES + length
    if end > file.size_bytes:
        return None
    return BatchLocation(
        position, end, base, base + last_delta, max_timestamp_ms, producer_id, leader_epoch
    )
