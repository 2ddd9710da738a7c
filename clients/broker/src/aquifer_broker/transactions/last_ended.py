"""A coordinator's record of the last transaction that it completed in each partition (`Transaction.last_ended`).

In protocol version 1 consecutive transactions share a producer epoch, so only their positions in the log tell them apart.
"""

import struct
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from aquifer_core.ids import TopicIdPartition

# Topic id and partition, leader epoch, offset, outcome.
_ENTRY: Final = struct.Struct(">20siqb")
_Entry = tuple[bytes, int, int, int]
_OUTCOMES: Final = (False, True, None)
# The record is written with every change of the id's state, so it must stay small.
MAX_PARTITIONS: Final = 1024
_END_OF_EPOCH: Final = 2**63 - 1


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


def ended_before(leader_epoch: int) -> Ended:
    """Says only that every transaction which began in an earlier leader epoch is over."""
    return Ended(Position(leader_epoch - 1, _END_OF_EPOCH), None)


MISSED: Final = Ended(Position(-3, 0), None)
"""The topic was deleted, so its log got no marker. It may return from the trash with the transaction still open.

No later transaction begins in the partition before the coordinator has replaced this with a real leader epoch.
The position is below all others, so that brokers of release 0.4.0 ignore it.
"""


class LastEnded:
    """The decoded record."""

    def __init__(self, data: bytes) -> None:
        self._entries: dict[bytes, _Entry] = {entry[0]: entry for entry in _ENTRY.iter_unpack(data)}

    def get(self, partition: TopicIdPartition) -> Ended | None:
        """The last transaction that ended in a partition, if it is recorded."""
        if (entry := self._entries.get(_key(partition))) is None:
            return None
        _, leader_epoch, offset, outcome = entry
        return Ended(Position(leader_epoch, offset), _OUTCOMES[outcome])

    def encode_with(
        self, ended: Mapping[TopicIdPartition, Ended], *, may_forget: bool = True
    ) -> bytes:
        """The record with newer entries. Beyond `MAX_PARTITIONS`, it may forget the partitions that were used longest ago.

        It never forgets a partition that has missed a marker and has had none since.
        """
        newest = {
            (key := _key(partition)): (key, *last.position, _OUTCOMES.index(last.committed))
            for partition, last in ended.items()
        }
        older = [entry for key, entry in self._entries.items() if key not in newest]
        kept = [*newest.values(), *older]
        if may_forget:
            limit = max(MAX_PARTITIONS, len(newest))
            kept[limit:] = filter(_is_miss, kept[limit:])
        return _encoded(kept)

    def encode_without_misses(self) -> bytes:
        """The record for a new producer epoch, which by itself tells the next transaction from any that missed its marker."""
        return _encoded(entry for entry in self._entries.values() if not _is_miss(entry))


def _is_miss(entry: _Entry) -> bool:
    """Whether an entry is `MISSED`, or the result of `ended_before` that has replaced it."""
    _, leader_epoch, offset, _ = entry
    return offset == _END_OF_EPOCH or (leader_epoch, offset) == MISSED.position


def _encoded(entries: Iterable[_Entry]) -> bytes:
    return b"".join(_ENTRY.pack(*entry) for entry in entries)


def _key(partition: TopicIdPartition) -> bytes:
    return partition.topic_id.raw + partition.partition.to_bytes(4, "big")
