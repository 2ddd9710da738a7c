"""The interfaces to a journal in the database and to its mirror in the bucket.

The services' `.proto` files list the errors.
"""

from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.rounds import Head, Round

LEASE_S: Final = 6.0
"""A claim holds for this long, by the database's clock."""


class Lease(NamedTuple):
    """The ownership of a shard. Terms grow, also across a restore of the database."""

    shard: int
    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardInfo:
    """A shard of the journal.

    Attributes:
        owner: The id of the process whose lease is running; empty if there is none.
        address: Where brokers reach the owner. Just after a release, the standby to ask; otherwise empty.
        checkpoint_sequence: The checkpoint and the mirror cover the rounds up to this one.
        floor: The newest WAL epoch whose files could get no more commits at the checkpoint.
        problem: Why the owner cannot serve the shard, or a part of it; usually empty.
        load, batches_per_s: From the owner's `ShardReport`; 0 without an owner.
    """

    shard: int
    term: int
    owner: str
    address: str
    head: Head
    checkpoint_sequence: int
    floor: int
    problem: str = ""
    load: float = 0.0
    batches_per_s: float = 0.0


class ShardReport(NamedTuple):
    """What an owner says of a shard. `load` is the share of a core that the shard has used in the last minute."""

    problem: str = ""
    load: float = 0.0
    batches_per_s: float = 0.0


class ShardClaim(NamedTuple):
    """The part of a claim that concerns single shards.

    Attributes:
        wanted: The shards that the process takes as soon as they have no owner.
        reports: Those of the shards that it owns.
        is_last: The process is about to release its shards and stop, so it no longer counts as running.
    """

    wanted: frozenset[int]
    reports: Mapping[int, ShardReport]
    is_last: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Shards:
    """All shards, with the cluster's WAL epoch and floor.

    Attributes:
        candidates: By address, the shards wanted by each coordinator that has just made a
            `ShardClaim` without an impediment.
        unreachable: The running coordinators that brokers have voted unreachable. They are no
            candidates.
    """

    cluster_id: str
    wal_epoch: int
    wal_floor: int
    shards: tuple[ShardInfo, ...]
    candidates: Mapping[str, frozenset[int]] = field(default_factory=dict, hash=False)
    unreachable: frozenset[str] = frozenset()


class StoredLog(NamedTuple):
    """A partition as of its shard's checkpoint. `producers` is a producer snapshot, or empty."""

    key: LogKey
    bounds: Bounds
    end_offset: int
    producers: bytes


class Chunk(NamedTuple):
    """A partition's batches and markers between two checkpoints.

    It keeps the WAL epochs in its range from being deleted.
    """

    key: LogKey
    start_offset: int
    end_offset: int
    first_wal_epoch: int
    last_wal_epoch: int
    entries: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Checkpoint:
    """The changes that the rounds up to `sequence` made since the last checkpoint. All of those rounds are mirrored.

    Attributes:
        logs: Changed logs with all their producers.
        amended: The other changed logs. They have only the producers that changed, which are added to the stored ones.
    """

    sequence: int
    floor: int
    logs: Sequence[StoredLog]
    chunks: Sequence[Chunk]
    amended: Sequence[StoredLog] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochUse:
    """Which WAL epochs are needed, from one snapshot of the database.

    Attributes:
        floor: The WAL epoch up to which no file gets more commits: the lowest floor that any shard
            has checkpointed and mirrored.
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

    async def claim(
        self,
        owner: str,
        address: str,
        problem: str = "",
        impediment: str = "",
        shards: ShardClaim | None = None,
    ) -> Shards:
        """Renews a coordinator process's leases, gives it shards without an owner, and returns all shards.

        `problem` says why the process cannot serve its shard. `impediment` says why it should not
        get a shard: such a process gets none while another process has no impediment.

        With `shards`, the process gets only the shards in `shards.wanted`, and each shard's report
        replaces `problem`. Without `shards`, the process asks for the cluster's only shard, and
        the call is refused if the cluster has several.
        """

    async def release(self, lease: Lease) -> None:
        """Ends a lease."""

    async def append(self, lease: Lease, previous: Head, added: Round | None) -> bool:
        """Adds a round if the head is `previous`. Without a round, it only checks the head.

        Returns whether the rounds so far are *protected*: known to survive the loss of the database's machine.
        """

    async def require_round(self, shard: int, sequence: int) -> None:
        """Checks that the database still has a round that it once had.

        If it lacks the round or its shard, this marks the database as outdated and raises
        DATABASE_OUTDATED.
        """

    def rounds(self, shard: int, after: int = 0) -> AsyncGenerator[Round]:
        """The rounds after a sequence that are not checkpointed, or whose files can still be committed, in order."""

    async def logs(self, shard: int, keys: Collection[LogKey]) -> Sequence[StoredLog]:
        """Reads the checkpointed state of the given logs, and leaves out those that do not exist.

        A snapshot may have a producer several times; the last entry counts.
        """

    async def brief_logs(self, shard: int, keys: Collection[LogKey]) -> Sequence[StoredLog]:
        """Reads checkpointed logs as `logs` does, but without large producer snapshots.

        A snapshot of over a kilobyte is replaced by a stub that states its size.
        """

    async def quiet_logs(self, shard: int, quiet_ms: int) -> Sequence[LogKey]:
        """Names some logs that have producers, none of which was stored in the last `quiet_ms`."""

    async def chunks(self, offsets: Mapping[LogKey, int]) -> Sequence[Chunk]:
        """Reads each log's first chunks that end after its given offset, log by log, up to a size limit."""

    async def checkpoint(self, lease: Lease, checkpoint: Checkpoint) -> None:
        """Stores a checkpoint, and drops the rounds and chunks that it makes needless."""

    async def epoch_use(self, shard: int | None = None) -> EpochUse | None:
        """Returns which WAL epochs are still needed, or None while nothing may be deleted.

        With a `shard`, only its chunks count as `used`. Such an answer allows no deletion.
        """


class MirrorObject(NamedTuple):
    """Names consecutive rounds of one WAL epoch, written by one owner."""

    wal_epoch: int
    shard: int
    term: int
    last_sequence: int

    @property
    def text(self) -> str:
        """The end of its object key."""
        return f"{self.wal_epoch}/{self.shard}-{self.term}-{self.last_sequence}"

    @property
    def repeat(self) -> MirrorObject:
        """The second name of an object, under which an owner repeats a stalled upload.

        Readers take a round's term from the round.
        """
        return self._replace(term=self.term | 1 << 62)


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
