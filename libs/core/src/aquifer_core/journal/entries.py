"""The decisions that a journal records. An entry is one byte for its kind, and a payload whose size the kind fixes."""

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import Final, NamedTuple

from aquifer_core.errors import CorruptDataError
from aquifer_core.formats.batches.batch_layout import ATTRIBUTES_POSITION
from aquifer_core.formats.batches.control_records import (
    ControlRecordType,
    EndTxnMarker,
    encode_end_txn_batch,
)
from aquifer_core.formats.batches.record_batch import RecordBatch, patch_header
from aquifer_core.journal.placeholder import PLACEHOLDER_BYTES

_MARKER: Final = struct.Struct(">Bqiqqhi?")
_BOUNDS: Final = struct.Struct(">Biqqi")
_OUTCOME: Final = struct.Struct(">B40shqq")
_FLOOR: Final = struct.Struct(">Bq")
_NOTICE: Final = struct.Struct(">Bqqhii?")
_OFFSET: Final = struct.Struct(">xq")

BATCH_ENTRY: Final = struct.Struct(">xq4xixIhi8xqqhi14x28sIIIx")
"""Unpacks the entry of a batch: base offset, leader epoch, CRC, attributes, last offset delta,
largest timestamp, producer id and epoch, and base sequence. Then the coordinates: file, position,
size and CRC.
"""
CHECKED_FROM: Final = 1 + ATTRIBUTES_POSITION
"""The position in a batch's entry at which the bytes that its placeholder's CRC covers begin."""
MARKER_BYTES: Final = _MARKER.size


class Kind(IntEnum):
    """The type of an entry. Only batches and markers take offsets.

    A batch's payload is its placeholder, with offset and leader epoch.
    """

    BATCH = 1
    MARKER = 2
    BOUNDS = 3
    OUTCOME = 4
    FLOOR = 5
    NOTICE = 6


_SIZES: Final[dict[int, int]] = {
    Kind.BATCH: 1 + PLACEHOLDER_BYTES,
    Kind.MARKER: _MARKER.size,
    Kind.BOUNDS: _BOUNDS.size,
    Kind.OUTCOME: _OUTCOME.size,
    Kind.FLOOR: _FLOOR.size,
    Kind.NOTICE: _NOTICE.size,
}


class Marker(NamedTuple):
    """A commit or abort marker in one partition. It exists only in the journal, and in no WAL file."""

    offset: int
    leader_epoch: int
    timestamp_ms: int
    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    commit: bool

    @classmethod
    def padding(cls, offset: int, leader_epoch: int) -> Marker:
        """Returns a marker that takes a lost offset, to show a broker that follows the log where a
        gap begins or ends.
        """
        return cls(offset, leader_epoch, -1, -1, -1, -1, False)

    @property
    def is_in_gap(self) -> bool:
        """Whether the marker takes the offset of a lost entry. Such a marker has no time, or no producer."""
        return min(self.timestamp_ms, self.producer_id) < 0

    def encode(self) -> bytes:
        """Returns the journal entry."""
        return _MARKER.pack(Kind.MARKER, *self)

    @classmethod
    def decode(cls, entry: bytes) -> Marker:
        """Inverts `encode`."""
        return cls(*_MARKER.unpack(entry)[1:])

    @property
    def record(self) -> EndTxnMarker:
        """The content of its control batch."""
        kind = ControlRecordType.COMMIT if self.commit else ControlRecordType.ABORT
        return EndTxnMarker(control_type=kind, coordinator_epoch=self.coordinator_epoch)

    def batch(self) -> RecordBatch:
        """Returns the control batch that consumers receive. Every process generates the same bytes."""
        data = bytearray(
            encode_end_txn_batch(
                self.record,
                base_offset=self.offset,
                timestamp_ms=self.timestamp_ms,
                producer_id=self.producer_id,
                producer_epoch=self.producer_epoch,
            )
        )
        # The batch was encoded without a leader epoch.
        patch_header(data, 0, self.offset, self.leader_epoch)
        return RecordBatch(data)


class Notice(NamedTuple):
    """The marker that a log of another shard is to get. A rebuild writes it if that shard's mirror lacks it (rule J10).

    Attributes:
        end_offset: The log's end after the transaction was decided. Its mirror had reached that offset.
        batch_epoch: No batch of the transaction has a lower producer epoch.
    """

    end_offset: int
    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    batch_epoch: int
    commit: bool

    def encode(self) -> bytes:
        """Returns the journal entry."""
        return _NOTICE.pack(Kind.NOTICE, *self)

    @classmethod
    def decode(cls, entry: bytes) -> Notice:
        """Inverts `encode`."""
        return cls(*_NOTICE.unpack(entry)[1:])


class Bounds(NamedTuple):
    """A partition's leader epoch, log start and tiered prefix, which its home (the broker that
    tiers it) decides. No field ever falls.

    Attributes:
        leader_epoch: The home's leader epoch. Later batches and markers carry it.
        released_offset: Records below it are tiered or deleted, so their entries may go.
        released_epoch: Leader epoch of the last of those records; -1 if it is deleted.
    """

    leader_epoch: int = 0
    log_start_offset: int = 0
    released_offset: int = 0
    released_epoch: int = -1

    def encode(self) -> bytes:
        """Returns the journal entry."""
        return _BOUNDS.pack(Kind.BOUNDS, *self)

    @classmethod
    def decode(cls, entry: bytes) -> Bounds:
        """Inverts `encode`."""
        return cls(*_BOUNDS.unpack(entry)[1:])


class Outcome(NamedTuple):
    """The result of a batch that got no offset because it was refused or a duplicate.

    A resent commit gets the same result.
    """

    coordinates: bytes
    error_code: int
    base_offset: int
    log_append_time_ms: int

    def encode(self) -> bytes:
        """Returns the journal entry."""
        return _OUTCOME.pack(Kind.OUTCOME, *self)

    @classmethod
    def decode(cls, entry: bytes) -> Outcome:
        """Inverts `encode`."""
        return cls(*_OUTCOME.unpack(entry)[1:])


def encode_floor(wal_epoch: int) -> bytes:
    """Returns the entry that raises the floor: commits from files of this WAL epoch and earlier
    ones are refused after it.
    """
    return _FLOOR.pack(Kind.FLOOR, wal_epoch)


def decode_floor(entry: bytes) -> int:
    """Inverts `encode_floor`."""
    floor: int = _FLOOR.unpack(entry)[1]
    return floor


def split_entries(data: bytes, prefix_bytes: int = 0) -> Iterator[bytes]:
    """Splits concatenated journal entries, whose first byte gives their kind and so their size.

    In `data`, each entry follows a prefix of `prefix_bytes`, such as the key of its log. The prefix
    is yielded together with the entry.

    Raises:
        CorruptDataError: An entry is incomplete, or of an unknown kind.
    """
    start = 0
    while start < len(data):
        # One check covers all errors. If the data ends within the prefix, `min` keeps the index
        # valid and `end` lies past the data. An unknown kind gets a size that cannot fit either.
        kind = data[min(start + prefix_bytes, len(data) - 1)]
        end = start + prefix_bytes + _SIZES.get(kind, len(data) + 1)
        if end > len(data):
            raise CorruptDataError(f"invalid journal entry of kind {kind} at position {start}")
        yield data[start:end]
        start = end


def batch_of(entry: bytes) -> RecordBatch:
    """Returns the batch that a log holds for an entry that takes offsets: a placeholder or a control batch."""
    return RecordBatch(entry[1:]) if entry[0] == Kind.BATCH else Marker.decode(entry).batch()


def offset_of(entries: bytes) -> int:
    """The base offset of the first entry, which must take offsets."""
    offset: int = _OFFSET.unpack_from(entries)[0]
    return offset
