"""Record batch v2: buffer view, iteration, checksum and in-place patches (Kafka's DefaultRecordBatch)."""

import struct
from collections.abc import Iterator
from typing import Final

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.batch_layout import (
    ATTRIBUTES_POSITION,
    BATCH_HEADER,
    BATCH_HEADER_BYTES,
    BATCH_PREFIX,
    CODEC_MASK,
    CONTROL_MASK,
    CRC_POSITION,
    DELETE_HORIZON_MASK,
    LEADER_EPOCH_POSITION,
    LOG_OVERHEAD_BYTES,
    MAGIC,
    MAX_TIMESTAMP_POSITION,
    MIN_STORED_LENGTH,
    TIMESTAMP_TYPE_MASK,
    TRANSACTIONAL_MASK,
    CompressionCodec,
    Field,
    TimestampType,
)
from aquifer_core.formats.batches.checksum import Buffer, crc32c

__all__ = [
    "BATCH_HEADER_BYTES",
    "LOG_OVERHEAD_BYTES",
    "BatchHeader",
    "CompressionCodec",
    "RecordBatch",
    "TimestampType",
    "check_crc",
    "complete_batches_size",
    "iter_batches",
    "iter_headers",
    "patch_header",
    "patch_max_timestamp_and_type",
    "rebuild_batch",
    "validate_crc",
]

type BatchHeader = tuple[int, ...]
"""The unpacked header of a batch. `Field` names its indexes."""

_LENGTH: Final = struct.Struct(">i")
_LONG: Final = struct.Struct(">q")
_INT: Final = struct.Struct(">i")
_SHORT: Final = struct.Struct(">h")
_CRC: Final = struct.Struct(">I")

_LENGTH_POSITION: Final = 8
_MAX_SEQUENCE: Final = 0x7FFFFFFF
_CODECS: Final = tuple(CompressionCodec)


class RecordBatch:
    """One record batch inside a buffer, not copied.

    The view is only valid while the buffer's bytes are unchanged; header fields are read once, on
    construction. Code that needs many of them for every batch unpacks `header`.
    """

    __slots__ = ("_buffer", "header", "position")

    def __init__(self, buffer: Buffer, position: int = 0) -> None:
        """Read the header of the batch at a position.

        Raises:
            CorruptRecordError: No complete, well-formed batch of magic 2 starts there.
        """
        view = memoryview(buffer)
        # This is (header, start, end) of the first batch.
        found = next(iter_headers(view, position), None)
        if found is None:
            raise CorruptRecordError(f"incomplete record batch at position {position}")
        self._buffer = view
        self.header = found[0]
        self.position = position

    @classmethod
    def _of(cls, view: memoryview, position: int, header: BatchHeader) -> RecordBatch:
        batch = cls.__new__(cls)
        batch._buffer = view
        batch.header = header
        batch.position = position
        return batch

    @classmethod
    def with_header(cls, buffer: Buffer, header: BatchHeader) -> RecordBatch:
        """The batch at the start of a buffer, whose header the caller has read and checked."""
        batch = cls.__new__(cls)
        batch._buffer, batch.header, batch.position = memoryview(buffer), header, 0
        return batch

    def __repr__(self) -> str:
        return (
            f"RecordBatch(offsets={self.base_offset}..{self.last_offset}, "
            f"position={self.position}, size_bytes={self.size_bytes})"
        )

    @property
    def base_offset(self) -> int:
        """Offset of the first record."""
        return self.header[Field.BASE_OFFSET]

    @property
    def size_bytes(self) -> int:
        """Size of the whole batch, header included."""
        return LOG_OVERHEAD_BYTES + self.header[Field.LENGTH]

    @property
    def partition_leader_epoch(self) -> int:
        """Epoch of the leader that appended the batch."""
        return self.header[Field.LEADER_EPOCH]

    @property
    def magic(self) -> int:
        """Format version; always 2."""
        return self.header[Field.MAGIC]

    @property
    def crc(self) -> int:
        """Stored CRC-32C, unsigned."""
        return self.header[Field.CRC]

    @property
    def attributes(self) -> int:
        """Raw attribute bits."""
        return self.header[Field.ATTRIBUTES]

    @property
    def codec(self) -> CompressionCodec:
        """Codec of the records.

        Raises:
            CorruptRecordError: The codec number is not one of Kafka's.
        """
        number = self.header[Field.ATTRIBUTES] & CODEC_MASK
        if number >= len(_CODECS):
            raise CorruptRecordError(f"unknown codec {number} at offset {self.base_offset}")
        return _CODECS[number]

    @property
    def timestamp_type(self) -> TimestampType:
        """CreateTime or LogAppendTime."""
        if self.header[Field.ATTRIBUTES] & TIMESTAMP_TYPE_MASK:
            return TimestampType.LOG_APPEND_TIME
        return TimestampType.CREATE_TIME

    @property
    def is_transactional(self) -> bool:
        """Whether the batch is part of a transaction."""
        return bool(self.header[Field.ATTRIBUTES] & TRANSACTIONAL_MASK)

    @property
    def is_control(self) -> bool:
        """Whether the batch holds control records."""
        return bool(self.header[Field.ATTRIBUTES] & CONTROL_MASK)

    @property
    def has_delete_horizon(self) -> bool:
        """Whether `base_timestamp_ms` is the delete horizon."""
        return bool(self.header[Field.ATTRIBUTES] & DELETE_HORIZON_MASK)

    @property
    def last_offset_delta(self) -> int:
        """Last offset minus base offset."""
        return self.header[Field.LAST_OFFSET_DELTA]

    @property
    def last_offset(self) -> int:
        """Offset of the last record, inclusive."""
        return self.header[Field.BASE_OFFSET] + self.header[Field.LAST_OFFSET_DELTA]

    @property
    def next_offset(self) -> int:
        """Offset after the batch."""
        return self.header[Field.BASE_OFFSET] + self.header[Field.LAST_OFFSET_DELTA] + 1

    @property
    def base_timestamp_ms(self) -> int:
        """Timestamp that the records' deltas refer to."""
        return self.header[Field.BASE_TIMESTAMP]

    @property
    def max_timestamp_ms(self) -> int:
        """Largest timestamp of the batch; -1 when unknown."""
        return self.header[Field.MAX_TIMESTAMP]

    @property
    def producer_id(self) -> int:
        """Producer id; -1 when the producer is not idempotent."""
        return self.header[Field.PRODUCER_ID]

    @property
    def producer_epoch(self) -> int:
        """Producer epoch; -1 when the producer is not idempotent."""
        return self.header[Field.PRODUCER_EPOCH]

    @property
    def base_sequence(self) -> int:
        """Sequence of the first record; -1 when there is none."""
        return self.header[Field.BASE_SEQUENCE]

    @property
    def last_sequence(self) -> int:
        """Sequence of the last record, wrapping to 0 after 2^31 - 1; -1 when there is none."""
        base = self.header[Field.BASE_SEQUENCE]
        if base < 0:
            return -1
        return (base + self.header[Field.LAST_OFFSET_DELTA]) & _MAX_SEQUENCE

    @property
    def record_count(self) -> int:
        """Number of records; may be below the offset range after compaction."""
        return self.header[Field.RECORD_COUNT]

    @property
    def data(self) -> memoryview:
        """The whole batch, header included."""
        return self._buffer[
            self.position : self.position + LOG_OVERHEAD_BYTES + self.header[Field.LENGTH]
        ]

    @property
    def records_data(self) -> memoryview:
        """The bytes after the header, still compressed when a codec is set."""
        start = self.position + BATCH_HEADER_BYTES
        return self._buffer[start : self.position + LOG_OVERHEAD_BYTES + self.header[Field.LENGTH]]


def iter_batches(buffer: Buffer, position: int = 0) -> Iterator[RecordBatch]:
    """Yield the complete batches from a position on, without copying.

    A partial batch at the end is legal and ends the iteration (Kafka's RemoteLogInputStream). CRCs are not checked.

    Raises:
        CorruptRecordError: A stored length is impossible or a magic is not supported.
    """
    view = memoryview(buffer)
    for header, start, _ in iter_headers(view, position):
        yield RecordBatch._of(view, start, header)


def iter_headers(view: memoryview, position: int = 0) -> Iterator[tuple[BatchHeader, int, int]]:
    """Yield the unpacked header, start and end of each complete batch from a position on.

    A partial batch at the end is legal and ends the iteration. This costs half as much as
    `iter_batches`.

    Raises:
        CorruptRecordError: A stored length is impossible or a magic is not supported.
    """
    available, unpack = len(view), BATCH_HEADER.unpack_from
    while position + BATCH_HEADER_BYTES <= available:
        header = unpack(view, position)
        length = header[Field.LENGTH]
        if length < MIN_STORED_LENGTH:
            raise CorruptRecordError(f"batch length {length} at position {position} is too small")
        end = position + LOG_OVERHEAD_BYTES + length
        if end > available:
            return
        # `MIN_STORED_LENGTH` is the minimum for any magic. Magic 2 needs room for its whole header.
        if header[Field.MAGIC] != MAGIC or length < BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES:
            raise _malformed(header[Field.MAGIC], length, position)
        yield header, position, end
        position = end
    _check_short_tail(view, position, available - position)


def complete_batches_size(buffer: Buffer, position: int = 0) -> int:
    """Return how many bytes from a position on are complete batches.

    Raises:
        CorruptRecordError: A stored length is impossible.
    """
    total = len(buffer)
    current = position
    while current + BATCH_PREFIX.size <= total:
        (length,) = _LENGTH.unpack_from(buffer, current + _LENGTH_POSITION)
        if length < MIN_STORED_LENGTH:
            raise CorruptRecordError(f"batch length {length} at position {current} is too small")
        batch_end = current + LOG_OVERHEAD_BYTES + length
        if batch_end > total:
            break
        current = batch_end
    return current - position


def validate_crc(batch: RecordBatch) -> None:
    """Check the stored CRC-32C against the bytes.

    Raises:
        CorruptRecordError: The computed CRC differs from the stored one.
    """
    check_crc(batch.data, batch.header)


def check_crc(batch: memoryview, header: BatchHeader) -> None:
    """Verify the CRC-32C of a batch whose header is already parsed.

    Raises:
        CorruptRecordError: The computed CRC differs from the stored one.
    """
    computed = crc32c(batch[ATTRIBUTES_POSITION:])
    if computed != header[Field.CRC]:
        raise CorruptRecordError(
            f"record batch at offset {header[Field.BASE_OFFSET]}: "
            f"stored crc {header[Field.CRC]:#010x}, computed {computed:#010x}"
        )


def patch_header(
    buffer: bytearray | memoryview, position: int, base_offset: int, partition_leader_epoch: int
) -> None:
    """Set base offset and leader epoch of the batch at a position, in place.

    Both are outside the CRC, which stays valid. Views made before keep the old values.
    """
    _LONG.pack_into(buffer, position, base_offset)
    _INT.pack_into(buffer, position + LEADER_EPOCH_POSITION, partition_leader_epoch)


def patch_max_timestamp_and_type(
    buffer: bytearray | memoryview,
    position: int,
    max_timestamp_ms: int,
    timestamp_type: TimestampType = TimestampType.LOG_APPEND_TIME,
) -> None:
    """Set the max timestamp and the timestamp type in place and recompute the CRC.

    With LogAppendTime every record's timestamp is the max timestamp, so no record is touched.
    """
    (length,) = _LENGTH.unpack_from(buffer, position + _LENGTH_POSITION)
    (attributes,) = _SHORT.unpack_from(buffer, position + ATTRIBUTES_POSITION)
    attributes &= ~TIMESTAMP_TYPE_MASK
    if timestamp_type is TimestampType.LOG_APPEND_TIME:
        attributes |= TIMESTAMP_TYPE_MASK
    _SHORT.pack_into(buffer, position + ATTRIBUTES_POSITION, attributes)
    _LONG.pack_into(buffer, position + MAX_TIMESTAMP_POSITION, max_timestamp_ms)
    end = position + LOG_OVERHEAD_BYTES + length
    crc = crc32c(memoryview(buffer)[position + ATTRIBUTES_POSITION : end])
    _CRC.pack_into(buffer, position + CRC_POSITION, crc)


def rebuild_batch(
    batch: RecordBatch,
    payload: Buffer,
    *,
    codec: CompressionCodec | None = None,
    record_count: int | None = None,
    max_timestamp_ms: int | None = None,
    delete_horizon_ms: int | None = None,
    last_offset: int | None = None,
) -> RecordBatch:
    """Return a batch with another payload and a valid CRC; header fields that are not given are kept."""
    header = list(batch.header)
    header[Field.LENGTH] = BATCH_HEADER_BYTES - LOG_OVERHEAD_BYTES + len(payload)
    if codec is not None:
        header[Field.ATTRIBUTES] = header[Field.ATTRIBUTES] & ~CODEC_MASK | codec
    if delete_horizon_ms is not None:
        header[Field.ATTRIBUTES] |= DELETE_HORIZON_MASK
        header[Field.BASE_TIMESTAMP] = delete_horizon_ms
    if max_timestamp_ms is not None:
        header[Field.MAX_TIMESTAMP] = max_timestamp_ms
    if record_count is not None:
        header[Field.RECORD_COUNT] = record_count
    if last_offset is not None:
        header[Field.LAST_OFFSET_DELTA] = last_offset - batch.base_offset
    # The CRC covers the header from the attributes on, and then the payload.
    header_crc = crc32c(BATCH_HEADER.pack(*header)[ATTRIBUTES_POSITION:])
    header[Field.CRC] = crc32c(payload, header_crc)
    return RecordBatch(BATCH_HEADER.pack(*header) + payload)


def _check_short_tail(view: memoryview, position: int, available: int) -> None:
    """Check the last `available` bytes of a buffer, which are too few for a batch header.

    The bytes are legal as the start of a truncated batch. They are corrupt if they state an
    impossible length. They are also corrupt if they hold a complete batch, because no batch of
    magic 2 is that short.
    """
    if available < BATCH_PREFIX.size:
        return
    _, length, _, magic = BATCH_PREFIX.unpack_from(view, position)
    if length < MIN_STORED_LENGTH:
        raise CorruptRecordError(f"batch length {length} at position {position} is too small")
    if LOG_OVERHEAD_BYTES + length <= available:
        raise _malformed(magic, length, position)


def _malformed(magic: int, length: int, position: int) -> CorruptRecordError:
    if magic != MAGIC:
        return CorruptRecordError(f"unsupported magic {magic} at position {position}")
    return CorruptRecordError(
        f"batch length {length} at position {position} is too small for the header of magic 2"
    )
