"""Encodes and decodes `__remote_log_metadata` records in the format of Kafka's RemoteLogMetadataSerde."""

from io import BytesIO
from typing import Final
from uuid import UUID

from aquifer.common.v1 import partition_pb2, segment_pb2
from aquifer_core.errors import CorruptRecordError
from aquifer_core.ids import KafkaUuid
from kio.serial import readers, writers
from kio.serial.errors import SerialError
from kio.static.primitive import i8, i32, i64, uvarint

from aquifer_client.topic_metadata.records import PartitionDelete, Record, Segment, State, Update

_FRAME_VERSION: Final = 1
_MESSAGE_VERSION: Final = 0
_SEGMENT: Final = 0
_UPDATE: Final = 1
_PARTITION_DELETE: Final = 2
_TXN_INDEX_EMPTY_TAG: Final = 0
_DELETE_PARTITION_FINISHED: Final = 2
_STATES: Final = (
    segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_STARTED,
    segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED,
    segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_STARTED,
    segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_FINISHED,
)


class _Reader:
    """A cursor over a message. Calling it with one of kio's readers returns the next value and advances."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    def __call__[T](self, read: readers.Reader[T]) -> T:
        try:
            value, size = read(self._data, self._position)
        except (SerialError, ValueError) as error:
            raise CorruptRecordError(
                f"truncated or malformed metadata record at byte {self._position}"
            ) from error
        self._position += size
        return value

    def uuid(self) -> str:
        return str(KafkaUuid((self(readers.read_uuid) or UUID(int=0)).bytes))

    def tagged_fields(self) -> dict[int, bytes]:
        fields = {}
        for _ in range(self(readers.read_unsigned_varint)):
            tag, size = self(readers.read_unsigned_varint), self(readers.read_unsigned_varint)
            fields[int(tag)] = bytes(self(readers.read_uint8) for _ in range(size))
        return fields


def decode(value: bytes) -> Record:
    """Read the value of a record.

    Raises:
        CorruptRecordError: the type or version is unknown, or the value is truncated.
    """
    reader = _Reader(value)
    frame, kind, version = (reader(readers.read_unsigned_varint) for _ in range(3))
    if frame != _FRAME_VERSION or version != _MESSAGE_VERSION:
        raise CorruptRecordError(
            f"unsupported metadata record version {frame}.{version}; expected 1.0"
        )
    if kind == _SEGMENT:
        return _read_segment(reader)
    if kind == _UPDATE:
        return _read_update(reader)
    if kind == _PARTITION_DELETE:
        return _read_partition_delete(reader)
    raise CorruptRecordError(f"unknown metadata record type {kind}; expected 0 to 2")


def encode(record: Segment | Update) -> bytes:
    """Write the value of a record."""
    writer = BytesIO()
    is_segment = isinstance(record, Segment)
    for head in (_FRAME_VERSION, _SEGMENT if is_segment else _UPDATE, _MESSAGE_VERSION):
        writers.write_unsigned_varint(writer, uvarint(head))
    if isinstance(record, Segment):
        _write_segment(writer, record)
    else:
        _write_update(writer, record)
    return writer.getvalue()


def _read_partition(reader: _Reader) -> partition_pb2.TopicIdPartition:
    topic = reader(readers.read_compact_string)
    topic_id = reader.uuid()
    partition = reader(readers.read_int32)
    reader.tagged_fields()  # Skipped.
    return partition_pb2.TopicIdPartition(topic=topic, topic_id=topic_id, partition=partition)


def _read_id(reader: _Reader) -> segment_pb2.RemoteLogSegmentId:
    partition, segment_id = _read_partition(reader), reader.uuid()
    reader.tagged_fields()
    return segment_pb2.RemoteLogSegmentId(topic_id_partition=partition, id=segment_id)


def _read_epoch(reader: _Reader) -> tuple[int, int]:
    entry = reader(readers.read_int32), reader(readers.read_int64)
    reader.tagged_fields()
    return entry


def _read_state(reader: _Reader) -> State:
    """Reads a segment state. The protobuf enum's values are Kafka's plus one."""
    number = reader(readers.read_int8)
    if not 0 <= number < len(_STATES):
        raise CorruptRecordError(f"unknown segment state {number}; expected 0 to 3")
    return _STATES[number]


def _read_segment(reader: _Reader) -> Segment:
    """Reads a segment's metadata. The arguments below are in the order of the fields on the wire."""
    segment = Segment(
        segment_id=_read_id(reader),
        start_offset=reader(readers.read_int64),
        end_offset=reader(readers.read_int64),
        broker_id=reader(readers.read_int32),
        max_timestamp_ms=reader(readers.read_int64),
        event_timestamp_ms=reader(readers.read_int64),
        # A compact array stores its length plus one.
        segment_leader_epochs=dict(
            _read_epoch(reader) for _ in range(reader(readers.read_unsigned_varint) - 1)
        ),
        segment_size_bytes=reader(readers.read_int32),
        custom_metadata=reader(readers.read_compact_string_as_bytes_nullable),
        state=_read_state(reader),
    )
    segment.txn_index_empty = reader.tagged_fields().get(_TXN_INDEX_EMPTY_TAG) == b"\x01"
    return segment


def _read_update(reader: _Reader) -> Update:
    update = Update(
        segment_id=_read_id(reader),
        broker_id=reader(readers.read_int32),
        event_timestamp_ms=reader(readers.read_int64),
        custom_metadata=reader(readers.read_compact_string_as_bytes_nullable),
        state=_read_state(reader),
    )
    reader.tagged_fields()
    return update


def _read_partition_delete(reader: _Reader) -> PartitionDelete:
    """Reads a record about a partition's deletion, and keeps only whether the deletion finished."""
    partition = _read_partition(reader)
    reader(readers.read_int32)  # Skips the broker id.
    reader(readers.read_int64)  # Skips the event's timestamp.
    state = reader(readers.read_int8)
    reader.tagged_fields()
    return PartitionDelete(
        topic_id=partition.topic_id,
        partition=partition.partition,
        finished=state == _DELETE_PARTITION_FINISHED,
    )


def _write_id(writer: BytesIO, segment_id: segment_pb2.RemoteLogSegmentId) -> None:
    tip = segment_id.topic_id_partition
    writers.write_compact_string(writer, tip.topic)
    writer.write(KafkaUuid.parse(tip.topic_id).raw)
    writers.write_int32(writer, i32(tip.partition))
    writers.write_empty_tagged_fields(writer)
    writer.write(KafkaUuid.parse(segment_id.id).raw)
    writers.write_empty_tagged_fields(writer)


def _write_segment(writer: BytesIO, segment: Segment) -> None:
    _write_id(writer, segment.segment_id)
    writers.write_int64(writer, i64(segment.start_offset))
    writers.write_int64(writer, i64(segment.end_offset))
    writers.write_int32(writer, i32(segment.broker_id))
    writers.write_int64(writer, i64(segment.max_timestamp_ms))
    writers.write_int64(writer, i64(segment.event_timestamp_ms))
    writers.write_compact_array_length(writer, len(segment.segment_leader_epochs))
    for epoch, offset in sorted(segment.segment_leader_epochs.items()):
        writers.write_int32(writer, i32(epoch))
        writers.write_int64(writer, i64(offset))
        writers.write_empty_tagged_fields(writer)
    writers.write_int32(writer, i32(segment.segment_size_bytes))
    writers.write_nullable_compact_string(writer, _custom_metadata(segment))
    writers.write_int8(writer, i8(segment.state - 1))  # Kafka's value is protobuf's minus one.
    # `txn_index_empty` is the only tagged field, and is omitted if it is false.
    tagged_field_count = 1 if segment.txn_index_empty else 0
    writers.write_unsigned_varint(writer, uvarint(tagged_field_count))
    if segment.txn_index_empty:
        writers.write_tagged_field(
            writer, uvarint(_TXN_INDEX_EMPTY_TAG), writers.write_boolean, True
        )


def _write_update(writer: BytesIO, update: Update) -> None:
    _write_id(writer, update.segment_id)
    writers.write_int32(writer, i32(update.broker_id))
    writers.write_int64(writer, i64(update.event_timestamp_ms))
    writers.write_nullable_compact_string(writer, _custom_metadata(update))
    writers.write_int8(writer, i8(update.state - 1))  # Kafka's value is protobuf's minus one.
    writers.write_empty_tagged_fields(writer)


def _custom_metadata(record: Segment | Update) -> bytes | None:
    return record.custom_metadata if record.HasField("custom_metadata") else None
