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
    """Returns the headers of the leading plain batches.

    Together they cost at most what the meter's lane allows one batch.
    """
    headers: list[BatchHeader] = []
    if config.compression_type not in _UNCOMPRESSED:
        return headers
    max_bytes, needs_keys = min(config.max_message_bytes, config.segment_bytes), config.compact
    first_ms, last_ms = allowed_timestamps(config, now_ms)
    first_ms = max(first_ms, 0)
    room_bytes, room_records = meter.lane.size_bytes, meter.lane.records
    for data in batches:
        if data is None or not BATCH_HEADER_BYTES <= (size_bytes := len(data)) <= max_bytes:
            break
        header = BATCH_HEADER.unpack_from(data)
        offset, length, _, magic, crc, attributes, delta, base_ms, max_ms = header[:9]
        producer_id, epoch, sequence, count = header[9:]
        room_bytes, room_records = room_bytes - size_bytes, room_records - count
        if not (
            offset == attributes == 0
            and magic == MAGIC
            and LOG_OVERHEAD_BYTES + length == size_bytes
            and 0 <= delta == count - 1
            and (producer_id < 0 or (epoch >= 0 and sequence >= 0))
            and room_bytes >= 0
            and room_records >= 0
            and crc32c(data[ATTRIBUTES_POSITION:]) == crc
        ):
            break
        try:
            deltas, is_keyed, is_sequential = scan_records(data[BATCH_HEADER_BYTES:], count, meter)
        except AquiferError, LaneOverrunError:
            break
        if not (
            is_sequential
            and (is_keyed or not needs_keys)
            and first_ms <= base_ms + min(deltas)
            and base_ms + max(deltas) == max_ms <= last_ms
        ):
            break
        headers.append(header)
    return headers
