"""Validation of record batches before they are appended to a log."""

from typing import NamedTuple

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches, validate_crc

from aquifer_broker.log.append.client_batch import check_batch_size, validate_client_batch
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.errors import RecordListTooLargeError
from aquifer_broker.log.values import AppendOrigin


class AnalyzedRecords(NamedTuple):
    """Validated record batches.

    Attributes:
        batches: In order, with their original offsets.
        size_bytes: Bytes of the complete batches; a trailing partial one is dropped.
    """

    batches: list[RecordBatch]
    size_bytes: int


def analyze_records(
    records: Buffer | RecordBatch, origin: AppendOrigin, config: LogConfig, now_ms: int
) -> AnalyzedRecords:
    """Splits an append into batches, and validates them as strictly as its origin requires.

    Each record of a client's batch is checked. A batch from a leader or from the broker itself is
    checked only by its header and checksum.

    Args:
        records: Encoded batches, or a batch that `validate_client_batch` returned.
        origin: Selects the rules; replicated batches are exempt from size limits.
        config: The topic's limits.
        now_ms: The time that timestamps are compared with.

    Raises:
        RecordListTooLargeError: The batches together exceed a segment.
        AquiferError: As `validate_client_batch`.
    """
    if isinstance(records, RecordBatch):
        batches = [records]
    elif origin is AppendOrigin.CLIENT:
        batches = [validate_client_batch(records, config, now_ms)]
    else:
        batches = list(iter_batches(records))
        for batch in batches:
            validate_crc(batch)
            if batch.last_offset_delta < 0 or batch.record_count < 0:
                raise CorruptRecordError(f"{batch!r} has a negative offset delta or record count")
            if origin is not AppendOrigin.REPLICATION:
                check_batch_size(batch, config)
    size_bytes = 0
    for batch in batches:
        size_bytes += batch.size_bytes
    if origin is not AppendOrigin.REPLICATION:
        check_append_size(size_bytes, config)
    return AnalyzedRecords(batches, size_bytes)


def check_append_size(size_bytes: int, config: LogConfig) -> None:
    """Raises `RecordListTooLargeError` if the bytes exceed a segment."""
    if size_bytes > config.segment_bytes:
        raise RecordListTooLargeError(
            f"{size_bytes} bytes in one append, segment.bytes allows {config.segment_bytes}"
        )
