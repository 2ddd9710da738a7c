"""Control batches that end transactions (Kafka's DefaultRecordBatch)."""

import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.batches.records import Record, decode_records, encode_batch

__all__ = [
    "ControlRecordType",
    "EndTxnMarker",
    "decode_end_txn_batch",
    "decode_end_txn_marker",
    "encode_end_txn_batch",
    "marker_of",
]

_KEY: Final = struct.Struct(">hh")
_VALUE: Final = struct.Struct(">hi")
_VERSION: Final = 0


class ControlRecordType(IntEnum):
    """Control record type, with Kafka's values."""

    ABORT = 0
    COMMIT = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class EndTxnMarker:
    """The end of one producer's transaction in one partition."""

    control_type: ControlRecordType
    coordinator_epoch: int


def encode_end_txn_batch(
    marker: EndTxnMarker,
    *,
    base_offset: int,
    timestamp_ms: int,
    producer_id: int,
    producer_epoch: int,
    partition_leader_epoch: int = -1,
) -> bytes:
    """Encode the control batch of one record that ends a transaction."""
    record = Record(
        offset=base_offset,
        timestamp_ms=timestamp_ms,
        key=_KEY.pack(_VERSION, marker.control_type),
        value=_VALUE.pack(_VERSION, marker.coordinator_epoch),
    )
    return encode_batch(
        [record],
        partition_leader_epoch=partition_leader_epoch,
        is_transactional=True,
        is_control=True,
        producer_id=producer_id,
        producer_epoch=producer_epoch,
    )


def decode_end_txn_marker(record: Record) -> EndTxnMarker:
    """Decode a control record, ignoring trailing bytes added by later versions.

    Raises:
        CorruptRecordError: The record is not a transaction marker.
    """
    try:
        key_version, control_type = _KEY.unpack_from(record.key or b"")
        value_version, coordinator_epoch = _VALUE.unpack_from(record.value or b"")
        if min(key_version, value_version) < 0:
            raise ValueError(f"versions {key_version}, {value_version}")
        kind = ControlRecordType(control_type)
    except (struct.error, ValueError) as error:
        raise CorruptRecordError(
            f"control record at offset {record.offset} is not a transaction marker: {error}"
        ) from error
    return EndTxnMarker(control_type=kind, coordinator_epoch=coordinator_epoch)


def decode_end_txn_batch(batch: RecordBatch) -> EndTxnMarker:
    """Decode the first record of a control batch.

    Raises:
        CorruptRecordError: The record is not a transaction marker.
    """
    if not batch.is_control:
        raise CorruptRecordError(f"batch at offset {batch.base_offset} is not a control batch")
    for record in decode_records(batch):
        return decode_end_txn_marker(record)
    raise CorruptRecordError(f"control batch at offset {batch.base_offset} is empty")


def marker_of(batch: RecordBatch) -> EndTxnMarker | None:
    """Return a batch's marker; None for data, and for a control batch that Kafka's cleaner emptied.

    Raises:
        CorruptRecordError: The control record is not the end of a transaction.
    """
    return decode_end_txn_batch(batch) if batch.is_control and batch.record_count else None
