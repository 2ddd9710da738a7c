"""A coordinator's record of the last transaction that it completed in each partition (`Transaction.last_ended`).

In protocol version 1 consecutive transactions share a producer epoch, so only their positions in the log tell them apart.
"""

import struct
from collections.abc import Mapping
from typing import Final, NamedTuple

from aquifer_core.ids import TopicIdPartition

# Topic id and partition, leader epoch, offset, outcome.
_ENTRY: Final = struct.Struct(">20siqb")
_OUTCOMES: Final = (False, True, None)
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


class LastEnded:
    """The decoded record."""

    def __init__(self, data: bytes) -> None:
        self._entries = {entry[0]: entry for entry in _ENTRY.iter_unpack(data)}

    def get(self, partition: TopicIdPartition) -> Ended | None:
        """The last transaction that ended in a partition, if it is recorded."""
        if (entry := self._entries.get(_key(partition))) is None:
            return None
        _, leader_epoch, offset, outcome = entry
        return Ended(Position(leader_epoch, offset), _OUTCOMES[outcome])

    def encode_with(self, ended: Mapping[TopicIdPartition, Ended]) -> bytes:
        """The record after another transaction. Beyond `MAX_PARTITIONS`, it forgets the partitions that were used longest ago."""
        newest = {
            (key := _key(partition)): (key, *last.position, _OUTCOMES.index(last.committed))
            for partition, last in ended.items()
        }
        older = [entry for key, entry in self._entries.items() if key not in newest]
        kept = [*newest.values(), *older][: max(MAX_PARTITIONS, len(newest))]
        return b"".join(_ENTRY.pack(*entry) for entry in kept)


def _key(partition: TopicIdPartition) -> bytes:
    return partition.topic_id.raw + partition.partition.to_bytes(4, "big")
