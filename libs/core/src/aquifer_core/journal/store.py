"""Where a journal is kept: in the database, and in its mirror in the bucket. The services' contracts list the errors."""

from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.rounds import Head, Round


class Lease(NamedTuple):
    """The ownership of a shard. Terms grow, also across a restore of the database."""

    shard: int
    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardInfo:
    """A shard of the journal.

    Attributes:
        owner: The id of the process whose lease is running; empty if there is none.
        address: Where brokers reach the owner.
        checkpoint_sequence: The checkpoint and the mirror cover the rounds up to this one.
        floor: As of the checkpoint.
    """

    shard: int
    term: int
    owner: str
    address: str
    head: Head
    checkpoint_sequence: int
    floor: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Shards:
    """All shards, with the cluster's WAL epoch and floor."""

    cluster_id: str
    wal_epoch: int
    wal_floor: int
    shards: tuple[ShardInfo, ...]


class StoredLog(NamedTuple):
    """A partition as of its shard's checkpoint. `producers` is a producer snapshot, or empty."""

    key: LogKey
    bounds: Bounds
    end_offset: int
    producers: bytes


class Chunk(NamedTuple):
    """A partition's batches and markers between two checkpoints. It keeps the WAL epochs in its range from being deleted."""

    key: LogKey
    start_offset: int
    end_offset: int
    first_wal_epoch: int
    last_wal_epoch: int
    entries: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Checkpoint:
    """What the rounds up to `sequence` changed since the last checkpoint. They are all mirrored."""

    sequence: int
    floor: int
    logs: Sequence[StoredLog]
    chunks: Sequence[Chunk]


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochUse:
    """Which WAL epochs are needed, from one snapshot of the database.

    Attributes:
        floor: The lowest that a shard has checkpointed and mirrored.
        used: First and last epochs of the chunks that begin at or below it.
    """

    cluster_id: str
    floor: int
    used: frozenset[tuple[int, int]]

    def is_free(self, wal_epoch: int) -> bool:
        """Whether the epoch's files and mirror objects can be deleted."""
        is_used = any(first <= wal_epoch <= last for first, last in self.used)
        return wal_epoch <= self.floor and not is_used


class JournalStore(Protocol):
    """The journal in the database. Every call is idempotent; writes raise `NotLeaderError` without the lease."""

    async def describe(self) -> Shards:
        """Reads the shards."""

    async def claim(self, owner: str, address: str) -> Shards:
        """Renews a process's leases, and gives it the shards that have none."""

    async def release(self, lease: Lease) -> None:
        """Ends a lease."""

    async def append(self, lease: Lease, previous: Head, added: Round | None) -> None:
        """Adds a round if the head is `previous`. Without a round it only checks that."""

    def rounds(self, shard: int) -> AsyncIterator[Round]:
        """The rounds that are not checkpointed, or whose files can still be committed, in order."""

    async def logs(self, shard: int, keys: Collection[LogKey]) -> Sequence[StoredLog]:
        """The logs that exist."""

    async def chunks(self, key: LogKey, offset: int) -> Sequence[Chunk]:
        """The first few of a log's chunks that end after an offset."""

    async def checkpoint(self, lease: Lease, checkpoint: Checkpoint) -> None:
        """Stores a checkpoint, and drops the rounds and chunks that it makes needless."""

    async def epoch_use(self) -> EpochUse | None:
        """None while nothing may be deleted."""


class MirrorObject(NamedTuple):
    """Names consecutive rounds of one WAL epoch, written by one owner."""

    wal_epoch: int
    shard: int
    term: int
    last_sequence: int


class JournalMirror(Protocol):
    """A cluster's journal in the bucket. Every call is idempotent."""

    async def put(self, name: MirrorObject, rounds: bytes) -> None:
        """Stores an object."""

    async def objects(self) -> Sequence[MirrorObject]:
        """Lists the objects."""

    async def get(self, name: MirrorObject) -> bytes:
        """Reads an object."""

    async def delete(self, names: Sequence[MirrorObject]) -> None:
        """Deletes objects."""
