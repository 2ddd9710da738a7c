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
    """Returns timestamp and offset of the first record at or after both `timestamp_ms` and
    `start_offset`. Call it in a worker thread.

    Raises:
        CorruptRecordError: The batch cannot be decompressed, or its records do not match its
            length.
    """
    data = decompress_records(batch.codec, batch.records_data)
    is_append_time = batch.timestamp_type is TimestampType.LOG_APPEND_TIME
    base_ms, end = batch.base_timestamp_ms, 0
    try:
        for number in range(1, batch.record_count + 1):
            size, at = read_varint(data, end)
            end = at + size
            delta_ms, at = read_varlong(data, at + 1)
            if not at < end <= len(data):
                raise CorruptRecordError(f"{batch!r} has a malformed record")
            found_ms = batch.max_timestamp_ms if is_append_time else as_int64(base_ms + delta_ms)
            if found_ms >= timestamp_ms:
                offset = batch.base_offset + read_varint(data, at)[0]
                if offset >= start_offset:
                    return found_ms, offset
            if not number % _PAUSE_EVERY:
                # Releases the GIL, for which an event loop would wait 5 ms after each system call.
                time.sleep(0)
    except IndexError:
        end = -1
    if end != len(data):
        raise CorruptRecordError(f"the records of {batch!r} do not match its length")
    return None
