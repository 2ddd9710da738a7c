"""Values and ports of the write-ahead log (WAL) files that hold the records of diskless topics.

A broker uploads a file under the current *WAL epoch*, and then commits the file's batches to their
partitions. The *floor* follows three epochs behind and never falls, and a file at or below it can
no longer be committed. A file of leader-based topics enters the `WalCatalog` when its broker
registers it or a scan finds it, and each partition in the file then *pins* it. A leader's
`WalReport` releases its partition's pins on the files up to the floor that its log no longer refers
to. A manager deletes a file that is at or below the floor and has no pins. The files of coordinated
topics are not in the catalog. They are deleted a whole epoch at a time, once every shard's floor
has reached that epoch and no partition needs it.

Without the floor, a file that nothing refers to could be deleted just before a late commit refers
to it. The cost is that a commit which comes too late is refused, so its producer must send the
records again. Files are also shared, so one untiered batch keeps a whole file, and in a coordinated
topic a whole epoch. docs/internals/wal.md has the rules.
"""

import re
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple, Protocol

from aquifer_core.errors import InvalidRequestError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.ids import TopicIdPartition

MAX_WAL_FILE_BYTES: Final = 256 * 1024 * 1024
MAX_ROLL_DELAY_MS: Final = 3 * 3_600_000
"""The longest that a due diskless segment waits for its roll, and so keeps its WAL files."""

_REPEAT_BIT: Final = 1 << 62
_FILE_NAME: Final = re.compile(r"(\d{1,19})/(\d{1,10})-(-1|\d{1,19})-(\d{1,19})", re.ASCII)


class WalFileId(NamedTuple):
    """Names a WAL file within a cluster; never reused. `broker_id` has 31 bits, the others 63."""

    epoch: int
    broker_id: int
    broker_epoch: int
    sequence: int

    def __str__(self) -> str:
        return f"{self.epoch}/{self.broker_id}-{self.broker_epoch}-{self.sequence}"

    @property
    def repeat(self) -> WalFileId:
        """The second name of a file, under which a broker repeats a stalled upload.

        The files under both names have the same batches at the same positions.
        """
        return self._replace(sequence=self.sequence | _REPEAT_BIT)

    @property
    def original(self) -> WalFileId:
        """The first name of a file, from either name.

        Its sequence tells the order in which a broker filled its files.
        """
        if self.sequence < _REPEAT_BIT:
            return self
        return self._replace(sequence=self.sequence & ~_REPEAT_BIT)

    @classmethod
    def parse(cls, name: str) -> WalFileId:
        """Parses a name that `str` has formatted, or raises `InvalidRequestError`."""
        if match := _FILE_NAME.fullmatch(name):
            file = cls(*map(int, match.groups()))
            # The name must be canonical (no leading zeros), and each field must fit 63 bits.
            if str(file) == name and max(file) < 2**63:
                return file
        raise InvalidRequestError(
            f"invalid WAL file name {name[:100]!r}; expected EPOCH/BROKER-BROKER_EPOCH-SEQUENCE"
        )


class WalSection(NamedTuple):
    """The record batches of one partition in a WAL file."""

    topic_id_partition: TopicIdPartition
    batches: Sequence[Buffer]


@dataclass(frozen=True, slots=True, kw_only=True)
class WalReport:
    """A leader's statement that its partition needs no file with a WAL epoch up to `floor`, except `files`.

    Attributes:
        floor: The leader admits no more batches from files of this WAL epoch or an earlier one.
        files: Every file that the log refers to, whatever its epoch.
    """

    topic_id_partition: TopicIdPartition
    leader_epoch: int
    floor: int
    files: frozenset[WalFileId]


def validated_floor(report: WalReport, *, floor: int, leader_epoch: int) -> int:
    """Returns the WAL epoch up to which a leader's report may release its partition's pins.

    The partition stops pinning each file of that epoch or an earlier one, unless the report lists
    the file. The epoch is the report's floor, capped at the cluster's floor.

    Returns -1, which releases nothing, if the report is not from the current leader. This is rule
    W5 in docs/internals/wal.md.

    Args:
        report: Comes from a broker that believes it is the leader.
        floor: The cluster's floor: the newest WAL epoch whose files can get no more commits.
        leader_epoch: The partition's leader epoch, read together with `floor` or after it.
    """
    return min(floor, report.floor) if report.leader_epoch >= leader_epoch else -1


@dataclass(frozen=True, slots=True, kw_only=True)
class WalFile:
    """A stored file. `created_ms` is 0 if unknown."""

    id: WalFileId
    size_bytes: int
    created_ms: int = 0
    partitions: tuple[TopicIdPartition, ...] = ()


class PinReason(StrEnum):
    """Why a partition still pins its oldest file."""

    GRACE_PERIOD = "grace_period"
    NOT_RELEASED = "not_released"
    NO_LEADER = "no_leader"
    LOSS_NOT_ACCEPTED = "loss_not_accepted"
    NO_COORDINATOR = "no_coordinator"
    EXPIRATION_PAUSED = "expiration_paused"
    TOPIC_DELETING = "topic_deleting"
    UNKNOWN_TOPIC = "unknown_topic"


@dataclass(frozen=True, slots=True, kw_only=True)
class WalPins:
    """The files that one partition keeps from being deleted."""

    topic_id_partition: TopicIdPartition
    leader: int
    files: int
    oldest_age_ms: int
    reason: PinReason


@dataclass(frozen=True, slots=True, kw_only=True)
class WalSummary:
    """A cluster's recorded files. Deletion is `suspended` while the database is outdated or being recovered."""

    cluster_id: str
    epoch: int
    floor: int
    files: int
    size_bytes: int
    oldest_age_ms: int
    suspended: bool


class WalCatalog(Protocol):
    """The recorded WAL files. Each partition in a file pins it until released. All calls are idempotent."""

    async def add(self, file: WalFile) -> None:
        """Records a file, pinned by all its partitions, unless it is recorded already."""

    async def summary(self) -> WalSummary:
        """Returns the current WAL epoch, the floor and the totals of all files."""

    def files(self, *, deletable: bool = False, with_pins: bool = False) -> AsyncIterator[WalFile]:
        """Lists files by epoch.

        Args:
            deletable: Only unpinned files at or below the floor.
            with_pins: Set `partitions` to those that pin the file.
        """

    async def pins(self) -> list[WalPins]:
        """The partitions that pin files."""

    async def apply(self, report: WalReport) -> None:
        """Releases pins up to `validated_floor`, unless the topic's expiration is paused."""

    async def remove(self, files: Sequence[WalFileId]) -> None:
        """Removes the records of unpinned files after their objects were deleted."""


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
        """Returns exactly `size` bytes, which may span sections.

        Raises:
            RemoteResourceNotFoundError: The file does not exist.
            CorruptDataError: The range fails its checksum.
            UnavailableError: The store is unavailable.
        """
