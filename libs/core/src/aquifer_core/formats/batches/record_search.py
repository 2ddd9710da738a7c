"""Finds a record of a batch by timestamp, without decoding keys, values or headers."""

import time
from typing import Final

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_batch import RecordBatch, TimestampType
from aquifer_core.formats.batches.record_decompression import decompress_records
from aquifer_core.formats.batches.varint import as_int64, read_varint, read_varlong

__all__ = ["first_record_since"]

_PAUSE_EVERY: Final = 256


def first_record_since(
    batch: RecordBatch, timestamp_ms: int, start_offset: int
) -> tuple[int, int] | None:
    """Finds the first record with a timestamp >= `timestamp_ms` and an offset >= `start_offset`.

    Returns the record's timestamp and offset, or None. Call this in a worker thread.

    Raises:
        CorruptRecordError: The batch cannot be decompressed, or its records do not match its
            length.
    """
    data = decompress_records(batch.codec, batch.records_data)
    is_append_time = batch.timestamp_type is TimestampType.LOG_APPEND_TIME
    base_ms, record_end = batch.base_timestamp_ms, 0
    try:
        for records_read in range(1, batch.record_count + 1):
            # A record begins with its size, a byte of attributes, the timestamp delta and the
            # offset delta.
            size, at = read_varint(data, record_end)
            record_end = at + size
            delta_ms, at = read_varlong(data, at + 1)
            if not at < record_end <= len(data):
                raise CorruptRecordError(f"{batch!r} has a malformed record")
            record_ms = batch.max_timestamp_ms if is_append_time else as_int64(base_ms + delta_ms)
            if record_ms >= timestamp_ms:
                offset_delta, _ = read_varint(data, at)
                offset = batch.base_offset + offset_delta
                if offset >= start_offset:
                    return record_ms, offset
            if not records_read % _PAUSE_EVERY:
                # Releases the GIL. Otherwise the event loop's thread would wait 5 ms for the GIL
                # after each of its system calls.
                time.sleep(0)
    except IndexError:
        # The data is truncated, which the check below reports.
        record_end = -1
    if record_end != len(data):
        raise CorruptRecordError(f"the records of {batch!r} do not match its length")
    return None
