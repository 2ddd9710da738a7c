"""A coordinator's record of the last transaction that it completed in each partition.

The record is stored as `Transaction.last_ended`, as entries of a fixed size, newest first. In
protocol version 1 consecutive transactions share a producer epoch, so only their positions in the
log tell them apart. The record also has the markers that partitions have *missed* because their
topic was in the trash.
"""

import struct
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.transactions import NO_PRODUCER, ProducerIdentity
from aquifer_core.ids import TopicIdPartition

# Topic id and partition, leader epoch, offset, outcome. For a missed marker, the numbers are the producer epoch and id.
_ENTRY: Final = struct.Struct(">20siqb")
_Entry = tuple[bytes, int, int, int]
_OUTCOMES: Final = (False, True, None)
# This bit in the partition number marks a missed marker.
_MISSED: Final = 1 << 31
_FLAG_BYTE: Final = 16
# The record is written with every change of the id's state, so it must stay small.
MAX_PARTITIONS: Final = 1024


class Position(NamedTuple):
    """Identifies a batch even when offsets are used again. A batch that was appended later compares higher."""

    leader_epoch: int
    offset: int


class Ended(NamedTuple):
    """A completed transaction in one partition. Every later transaction of the id begins after `position`.

    Attributes:
        position: The position of its first batch, or of its marker if that found no transaction open.
        committed: None if `position` is the marker's.
    """

    position: Position
    committed: bool | None


class Missed(NamedTuple):
    """A marker that a partition did not get, because its topic was deleted.

    It may return from the trash with the transaction open.

    Attributes:
        producer: The identity in the transaction's batches.
    """

    producer: ProducerIdentity
    committed: bool


class LastEnded:
    """The decoded record."""

    def __init__(self, data: bytes) -> None:
        self._entries: dict[bytes, _Entry] = {entry[0]: entry for entry in _ENTRY.iter_unpack(data)}

    def get(self, partition: TopicIdPartition) -> Ended | None:
        """The last transaction that got its marker in a partition, if it is recorded."""
        if (entry := self._entries.get(_key(partition))) is None:
            return None
        _, leader_epoch, offset, outcome = entry
        return Ended(Position(leader_epoch, offset), _OUTCOMES[outcome])

    def missed(self, partition: TopicIdPartition) -> Missed | None:
        """The marker that a partition must get before the id's next transaction begins there."""
        if (entry := self._entries.get(_key(partition, _MISSED))) is None:
            return None
        _, epoch, producer_id, outcome = entry
        return Missed(ProducerIdentity(producer_id, epoch), bool(outcome))

    def encode_with(
        self,
        ended: Mapping[TopicIdPartition, Ended | Missed],
        producer: ProducerIdentity = NO_PRODUCER,
    ) -> bytes:
        """Returns the encoded record, with the entries of `ended` added as the newest.

        Beyond `MAX_PARTITIONS` entries, the oldest are dropped. But a missed marker with the id and
        epoch of `producer` is always kept. That producer's next transaction has the same epoch, so
        only this entry distinguishes it from the transaction that is still open in the partition.
        """
        # These partitions got their marker, so any missed marker of theirs is out of date.
        marked = (partition for partition, last in ended.items() if isinstance(last, Ended))
        kept = self._merged(ended, marked)
        limit = max(MAX_PARTITIONS, len(ended))
        kept[limit:] = [entry for entry in kept[limit:] if _is_missed_by(producer, entry)]
        return _encoded(kept)

    def encode_delivered(
        self,
        partitions: Iterable[TopicIdPartition],
        ended: Mapping[TopicIdPartition, Ended | Missed],
    ) -> bytes:
        """Returns the encoded record after `partitions` have been sent their missed markers.

        `ended` has their new entries. No old entry is dropped for size, as a transaction may be
        running.
        """
        return _encoded(self._merged(ended, partitions))

    def _merged(
        self, ended: Mapping[TopicIdPartition, Ended | Missed], marked: Iterable[TopicIdPartition]
    ) -> list[_Entry]:
        newest = [_entry(partition, last) for partition, last in ended.items()]
        outdated = {entry[0] for entry in newest} | {_key(tip, _MISSED) for tip in marked}
        return newest + [entry for key, entry in self._entries.items() if key not in outdated]


def producers_that_missed(data: bytes) -> set[int]:
    """The producer ids in the missed markers of a record. It decodes nothing if there are none."""
    if max(data[_FLAG_BYTE :: _ENTRY.size], default=0) < _MISSED >> 24:
        return set()
    return {entry[2] for entry in _ENTRY.iter_unpack(data) if _is_missed(entry)}


def _entry(partition: TopicIdPartition, last: Ended | Missed) -> _Entry:
    outcome = _OUTCOMES.index(last.committed)
    if isinstance(last, Missed):
        return _key(partition, _MISSED), last.producer.epoch, last.producer.producer_id, outcome
    return _key(partition), *last.position, outcome


def _is_missed(entry: _Entry) -> bool:
    return int.from_bytes(entry[0][_FLAG_BYTE:], "big") >= _MISSED


def _is_missed_by(producer: ProducerIdentity, entry: _Entry) -> bool:
    _, epoch, producer_id, _ = entry
    return (producer_id, epoch) == producer and _is_missed(entry)


def _encoded(entries: Iterable[_Entry]) -> bytes:
    return b"".join(_ENTRY.pack(*entry) for entry in entries)


def _key(partition: TopicIdPartition, flag: int = 0) -> bytes:
    return partition.topic_id.raw + (partition.partition | flag).to_bytes(4, "big")
