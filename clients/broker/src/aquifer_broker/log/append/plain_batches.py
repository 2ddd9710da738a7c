"""Validates many ordinary batches in one pass.

A producer of many partitions sends hundreds in a request, often of one record each.

A batch is plain if it is valid, uncompressed, outside a transaction and stored as it is. This
module only recognizes those. `client_batch` judges every other batch, and words the errors.
"""

from collections.abc import Iterable
from typing import Final

from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.batch_layout import (
    ATTRIBUTES_POSITION,
    BATCH_HEADER,
    BATCH_HEADER_BYTES,
    LOG_OVERHEAD_BYTES,
    MAGIC,
)
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.formats.batches.record_batch import BatchHeader
from aquifer_core.formats.batches.record_scan import scan_records

from aquifer_broker.log.append.client_batch import allowed_timestamps
from aquifer_broker.log.append.lanes import LaneMeter, LaneOverrunError
from aquifer_broker.log.config import LogConfig

_UNCOMPRESSED: Final = ("producer", "uncompressed")


def plain_headers(
    meter: LaneMeter, batches: Iterable[bytes | None], config: LogConfig, now_ms: int
) -> list[BatchHeader]:
    """Returns the headers of `batches` up to the first batch that is not plain.

    The `meter` has limits on bytes, records and headers, which bound the time on the event loop.
    The list also ends where the batches together would exceed one of those limits.
    """
    headers: list[BatchHeader] = []
    if config.compression_type not in _UNCOMPRESSED:
        return headers
    max_bytes = min(config.max_message_bytes, config.segment_bytes)
    needs_keys = config.compact
    earliest_allowed_ms, latest_allowed_ms = allowed_timestamps(config, now_ms)
    # A negative timestamp, such as -1 for none, needs the full validation.
    earliest_allowed_ms = max(earliest_allowed_ms, 0)
    bytes_left, records_left = meter.lane.size_bytes, meter.lane.records
    for data in batches:
        if data is None:
            break
        size_bytes = len(data)
        if not BATCH_HEADER_BYTES <= size_bytes <= max_bytes:
            break
        header = BATCH_HEADER.unpack_from(data)
        base_offset, length, _, magic, crc, attributes, last_offset_delta = header[:7]
        base_ms, max_ms, producer_id, epoch, sequence, count = header[7:]
        bytes_left, records_left = bytes_left - size_bytes, records_left - count
        if bytes_left < 0 or records_left < 0:
            break
        is_header_plain = (
            base_offset == 0
            and attributes == 0  # Uncompressed, outside a transaction, and with CreateTime.
            and magic == MAGIC
            and LOG_OVERHEAD_BYTES + length == size_bytes  # `data` is exactly one batch.
            and count >= 1
            and last_offset_delta == count - 1
            and (producer_id < 0 or (epoch >= 0 and sequence >= 0))
        )
        if not is_header_plain or crc32c(data[ATTRIBUTES_POSITION:]) != crc:
            break
        try:
            timestamp_deltas, is_keyed, is_sequential = scan_records(
                data[BATCH_HEADER_BYTES:], count, meter
            )
        except AquiferError, LaneOverrunError:
            break
        are_records_plain = (
            is_sequential  # The offset deltas count up from 0.
            and (is_keyed or not needs_keys)
            and earliest_allowed_ms <= base_ms + min(timestamp_deltas)
            and base_ms + max(timestamp_deltas) == max_ms  # The header's maximum is right.
            and max_ms <= latest_allowed_ms
        )
        if not are_records_plain:
            break
        headers.append(header)
    return headers
