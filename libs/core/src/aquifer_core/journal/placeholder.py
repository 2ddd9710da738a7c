"""The placeholder: a small v2 batch that stands in a log for a batch stored in a WAL file.

It has the header fields of the producer's batch, and one record with that batch's *coordinates*:
the WAL file, the position in it, and the batch's size and CRC.
"""

import struct
from functools import lru_cache
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import CorruptRecordError, InvalidRequestError
from aquifer_core.formats.batches.batch_layout import (
    ATTRIBUTES_POSITION,
    BATCH_HEADER,
    BATCH_HEADER_BYTES,
    CODEC_MASK,
    CONTROL_MASK,
    DELETE_HORIZON_MASK,
    LOG_OVERHEAD_BYTES,
    MAGIC,
    TIMESTAMP_TYPE_MASK,
    TRANSACTIONAL_MASK,
    TimestampType,
)
from aquifer_core.formats.batches.checksum import Buffer, crc32c
from aquifer_core.formats.batches.record_batch import (
    BatchHeader,
    RecordBatch,
    patch_header,
    patch_max_timestamp_and_type,
    validate_crc,
)

PLACEHOLDER_MASK: Final = 0x4000

_MAGIC: Final = b"WAL1"
# File id, position, size and the original batch's CRC.
_COORDINATES: Final = struct.Struct(">qiqqIII")
_VALUE_BYTES: Final = len(_MAGIC) + _COORDINATES.size
# One record without key or headers. Its lengths are single-byte zigzag varints.
_PREFIX: Final = bytes((2 * (_VALUE_BYTES + 6), 0, 0, 0, 1, 2 * _VALUE_BYTES)) + _MAGIC
_SUFFIX: Final = b"\0"

_COORDINATES_POSITION: Final = BATCH_HEADER_BYTES + len(_PREFIX)

PLACEHOLDER_BYTES: Final = _COORDINATES_POSITION + _COORDINATES.size + len(_SUFFIX)

_LENGTH: Final = PLACEHOLDER_BYTES - LOG_OVERHEAD_BYTES
_CHECKED_ATTRIBUTES: Final = (
    PLACEHOLDER_MASK | CODEC_MASK | CONTROL_MASK | DELETE_HORIZON_MASK | TIMESTAMP_TYPE_MASK
)
_WHOLE: Final = struct.Struct(f"{BATCH_HEADER.format}{len(_PREFIX)}s{_COORDINATES.format[1:]}c")
_BEFORE_ATTRIBUTES: Final = struct.Struct(">qiibI")
_CRC_COVERED: Final = struct.Struct(">" + _WHOLE.format.removeprefix(_BEFORE_ATTRIBUTES.format))
_FILE: Final = struct.Struct(">qiqq")
_FILE_AND_PLACE: Final = struct.Struct(f">{_FILE.size}sIII")


@lru_cache(maxsize=1 << 14)
def file_id(encoded: bytes) -> WalFileId:
    """Decodes the first 28 bytes of coordinates. The indexes of all partitions share one object per file."""
    return WalFileId(*_FILE.unpack(encoded))


class Coordinates(NamedTuple):
    """Where a batch is stored. They also identify its commit."""

    file: WalFileId
    position: int
    size_bytes: int
    crc: int

    def encode(self) -> bytes:
        """The 40 bytes that `decode` reads."""
        return _COORDINATES.pack(*self.file, self.position, self.size_bytes, self.crc)

    @classmethod
    def decode(cls, data: Buffer, start: int = 0) -> Coordinates:
        """Reads coordinates at a position."""
        file, position, size_bytes, crc = _FILE_AND_PLACE.unpack_from(data, start)
        return cls(file_id(file), position, size_bytes, crc)


def is_placeholder(batch: RecordBatch) -> bool:
    """Whether a batch is a placeholder.

    Stored by 0.1.0: ordinary batches in which a client had set the placeholder's attribute bit.
    The bit alone therefore does not decide, and the size and the record's prefix must match too.
    """
    return (
        bool(batch.attributes & PLACEHOLDER_MASK)
        and batch.size_bytes == PLACEHOLDER_BYTES
        and batch.records_data[: len(_PREFIX)] == _PREFIX
    )


def make_placeholder(batch: RecordBatch, file: WalFileId, position: int) -> RecordBatch:
    """The placeholder of a validated client batch that is stored in a WAL file."""
    return RecordBatch(encode_placeholder(batch.header, file, position))


def encode_placeholder(header: BatchHeader, file: WalFileId, position: int) -> bytes:
    """Returns the encoded placeholder of the batch with this header, stored at `position` in `file`."""
    offset, length, leader_epoch, magic, crc, attributes = header[:6]
    last_offset_delta, base_ms, max_ms, producer_id, producer_epoch, sequence, _ = header[6:]
    wal_epoch, broker_id, broker_epoch, file_sequence = file
    # The placeholder's CRC covers everything from the attributes on, so that part is packed first.
    crc_covered = _CRC_COVERED.pack(
        # The batch's header fields. The placeholder itself is not compressed.
        attributes & ~CODEC_MASK | PLACEHOLDER_MASK,
        last_offset_delta,
        base_ms,
        max_ms,
        producer_id,
        producer_epoch,
        sequence,
        1,  # record count
        # The only record, whose value has the coordinates: file, position, size and CRC.
        _PREFIX,
        wal_epoch,
        broker_id,
        broker_epoch,
        file_sequence,
        position,
        LOG_OVERHEAD_BYTES + length,
        crc,
        _SUFFIX,
    )
    return (
        _BEFORE_ATTRIBUTES.pack(offset, _LENGTH, leader_epoch, magic, crc32c(crc_covered))
        + crc_covered
    )


def parse_placeholder(data: bytes) -> RecordBatch:
    """Validates an encoded placeholder of exactly `PLACEHOLDER_BYTES`, and returns it as a batch.

    Only a placeholder that `make_placeholder` could have returned is accepted, so that every log
    can append it.

    Raises:
        InvalidRequestError: The bytes are not such a placeholder.
    """
    fields = _WHOLE.unpack(data)
    # The 13 fields of a batch header come first, and then the record with the coordinates.
    header = fields[:13]
    prefix, *file, _position, size_bytes, _batch_crc, suffix = fields[13:]
    _, length, _, magic, crc, attributes, delta, _, _, producer, epoch, sequence, count = header
    if (length, magic, count, prefix, suffix) != (_LENGTH, MAGIC, 1, _PREFIX, _SUFFIX):
        problem = "another layout"
    elif crc != crc32c(data[ATTRIBUTES_POSITION:]):
        problem = "a wrong checksum"
    elif attributes & _CHECKED_ATTRIBUTES != PLACEHOLDER_MASK:
        # The placeholder bit must be set. The codec, control, delete horizon and timestamp type
        # bits must be clear.
        problem = f"the attributes {attributes:#x}"
    elif delta < 0 or not BATCH_HEADER_BYTES <= size_bytes < 2**31:
        problem = "an invalid number of records or bytes"
    elif producer >= 0 and (epoch < 0 or sequence < 0):
        # A producer id needs an epoch and a sequence.
        problem = "an invalid producer"
    elif producer < 0 and attributes & TRANSACTIONAL_MASK:
        # A transaction needs a producer id.
        problem = "an invalid producer"
    elif min(file) < 0:
        problem = "an invalid file name"
    else:
        return RecordBatch.with_header(data, header)
    raise InvalidRequestError(f"a placeholder has {problem}; no batch of the request was ordered")


def coordinates_of(placeholder: RecordBatch) -> Coordinates:
    """Where the records of a placeholder are."""
    return Coordinates.decode(placeholder.records_data, len(_PREFIX))


def encoded_coordinates(placeholder: bytes) -> bytes:
    """Returns the encoded coordinates within an encoded placeholder, without decoding anything."""
    return placeholder[_COORDINATES_POSITION : _COORDINATES_POSITION + _COORDINATES.size]


def logical_size(batch: RecordBatch) -> int:
    """The size of a batch as consumers receive it."""
    return coordinates_of(batch).size_bytes if is_placeholder(batch) else batch.size_bytes


def append_materialised(target: bytearray, placeholder: RecordBatch, stored: Buffer) -> None:
    """Appends to `target` the real batch that a placeholder stands for, as a classic log would hold it.

    `stored` is the batch as read from the WAL file. It gets the placeholder's offset, leader epoch
    and any log append time.

    Raises:
        CorruptRecordError: `stored` is not the batch that was committed.
    """
    expected, batch = coordinates_of(placeholder), RecordBatch(stored)
    if (batch.size_bytes, batch.crc) != (expected.size_bytes, expected.crc):
        raise CorruptRecordError(
            f"WAL file {expected.file} has a different batch at position {expected.position}"
        )
    validate_crc(batch)
    start = len(target)
    target += batch.data
    patch_header(target, start, placeholder.base_offset, placeholder.partition_leader_epoch)
    if placeholder.timestamp_type is TimestampType.LOG_APPEND_TIME:
        patch_max_timestamp_and_type(target, start, placeholder.max_timestamp_ms)
