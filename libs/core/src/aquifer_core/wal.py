"""Values and ports of the write-ahead log (WAL) files that hold the records of diskless topics."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from aquifer_core.formats.checksum import Buffer
from aquifer_core.ids import TopicIdPartition


class WalFileId(NamedTuple):
    """Names a WAL file within a cluster; never reused. `broker_id` has 31 bits, the others 63."""

    epoch: int
    broker_id: int
    broker_epoch: int
    sequence: int

    def __str__(self) -> str:
        return f"{self.epoch}/{self.broker_id}-{self.broker_epoch}-{self.sequence}"


class WalSection(NamedTuple):
    """The record batches of one partition in a WAL file."""

    topic_id_partition: TopicIdPartition
    batches: Sequence[Buffer]


@dataclass(frozen=True, slots=True, kw_only=True)
class WalReport:
    """A leader's statement that its partition needs no file with an epoch up to `floor`, except `files`.

    Attributes:
        floor: The leader admits no more batches from files of this WAL epoch or an earlier one.
        files: Every file that the log refers to, whatever its epoch.
    """

    topic_id_partition: TopicIdPartition
    leader_epoch: int
    floor: int
    files: frozenset[WalFileId]


class WalStore(Protocol):
    """A broker's access to the WAL files of its cluster.

    A position counts bytes of the concatenated batches of all sections, from 0. Framing and
    encryption of the stored object do not affect it.
    """

    async def put(self, file: WalFileId, sections: Sequence[WalSection]) -> None:
        """Stores a file durably. Idempotent.

        Raises:
            AquiferError: The file may or may not exist.
        """

    async def read(self, file: WalFileId, position: int, size: int) -> Buffer:
        """Returns exactly `size` bytes, which lie within one section.

        Raises:
            RemoteResourceNotFoundError: The file does not exist.
            CorruptDataError: The range fails its checksum.
            UnavailableError: The store is unavailable.
        """
