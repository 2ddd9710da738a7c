"""The operations behind `ClusterRecoveryService`."""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, Protocol

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.hand_over import HandOver
from aquifer_core.cluster_metadata.recovery import LocalLog
from aquifer_core.cluster_metadata.transactions import Decision
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.journal.rounds import Head
from aquifer_core.journal.store import Chunk, StoredLog
from aquifer_core.segment import RemoteLogSegmentMetadata


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryStatus:
    """The cluster's identity and the state of its recovery; see `DescribeRecoveryResponse`."""

    cluster_id: str
    version: int
    manifest_sequence: int
    outdated: bool
    awaited_brokers: Sequence[int]
    live_brokers: Sequence[int]
    revision: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreOptions:
    """The options of a restore; see `RestoreClusterRequest`."""

    dry_run: bool
    sequence: int
    stored_sequence: int
    brokers: Sequence[int]
    segment_brokers: Sequence[int]
    default_cluster_id: str = ""
    owner_version: int = 0
    caller_claims: bool = False
    unproven_topic_ids: Sequence[KafkaUuid] = ()
    restores_journal: bool = False
    restores_shards: bool = False
    hand_overs: Sequence[HandOver] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownLog:
    """What the manifest and the database know of a coordinated partition; see the message of this name."""

    topic_id: str
    partition: int
    leader_epoch: int
    log_start_offset: int
    end_offset: int
    timestamp_type: str
    accepted_gaps: Sequence[Mapping[str, int]] = ()
    open_gaps: Sequence[Mapping[str, int]] = ()
    decisions: Sequence[Decision] = ()
    is_compacted: bool = False
    shard: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreResult:
    """What a restore has done, or would do in a dry run; see `RestoreClusterResponse`."""

    cluster_id: str
    source: Literal["manifest", "database", "logs"]
    brokers: Sequence[int]
    topics: Sequence[str]
    dropped_topics: Sequence[str]
    group_offsets: int
    retention_ms: dict[str, int]
    topic_ids: Sequence[str] = ()
    version: int = 0
    known_logs: Sequence[KnownLog] = ()
    excluded_topic_ids: Sequence[str] = ()
    trashed_topics: dict[str, str] = field(default_factory=dict)
    trashed_logs: Sequence[KnownLog] = ()


class RestoredLog(NamedTuple):
    """A rebuilt coordinated log; see the message of this name."""

    log: StoredLog
    topic: str
    rewind_offset: int
    producers_position: int
    gaps: Sequence[Gap] = ()


class Export(NamedTuple):
    """An encoded cluster manifest, and the conditions for storing it; see `ExportManifestResponse`."""

    sequence: int
    data: bytes = b""
    journal_sequence: int = 0
    settled_version: int = 0
    used_percent: int = 0
    is_unchanged: bool = False
    other_journal_sequences: Mapping[int, int] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class JournalPart:
    """A part of a rebuilt journal; see `RestoreJournalRequest`."""

    version: int
    wal_epoch: int
    logs: Sequence[RestoredLog]
    chunks: Sequence[Chunk]
    head: Head | None
    shard: int
    other_heads: Mapping[int, Head]
    read_files: bytes | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LogReport:
    """The contents of a broker's log directories. `cluster_id` is empty if they are new."""

    broker_id: int
    cluster_id: str
    logs: Sequence[LocalLog]
    strays: Sequence[LocalLog] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportResult:
    """Whether a broker that has reported its logs may start; see `ReportLocalLogsResponse`."""

    awaited_brokers: Sequence[int] = ()
    recovered: bool = False
    adopted_strays: Sequence[LocalLog] = ()


class RecoveryStore(Protocol):
    """Backup and restore of the cluster metadata. Errors are those of the matching RPCs."""

    async def status(self) -> RecoveryStatus:
        """Returns the state of recovery."""

    async def export(
        self,
        cluster_id: str,
        stored_sequence: int,
        *,
        skip_unchanged: bool = False,
        is_awaited: bool = False,
    ) -> Export:
        """Returns a new sequence number and the encoded cluster manifest.

        The manifest is empty if nothing should be stored.
        """

    async def require_exports(self, stored_sequences: Mapping[str, int]) -> None:
        """Checks that this database has exported the manifests of its cluster that the bucket has.

        If it has not, the database is marked as outdated and the call raises.
        """

    async def restore(self, data: bytes, options: RestoreOptions) -> RestoreResult:
        """Restores the cluster and starts waiting for the brokers' reports."""

    async def restore_journal(self, part: JournalPart) -> None:
        """Stores a part of the rebuilt journal."""

    async def read_wal_files(self) -> Sequence[tuple[int, bytes]]:
        """Returns the version and the `read_files` of each rebuild, the latest first."""

    async def forget_read_wal_files(self) -> None:
        """Forgets the `read_files` of all rebuilds."""

    async def report(self, report: LogReport) -> ReportResult:
        """Checks a starting broker's logs. The last expected report completes a recovery."""


class RebuiltSegments(Protocol):
    """Bulk access to segment metadata for a rebuild. Errors are those of the matching RPCs."""

    async def recorded(self, partitions: Sequence[TopicIdPartition]) -> Sequence[int]:
        """Returns the indexes of the partitions that have segments."""

    async def append(self, runs: Sequence[Sequence[RemoteLogSegmentMetadata]]) -> Sequence[int]:
        """Records runs of segments as finished, and returns the indexes of the runs that it recorded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrashedEnd:
    """Where a partition's segments in the trash end; see the message of this name."""

    partition: TopicIdPartition
    end_offset: int
    deleted_ms: int
    keep_ms: int


class KeptStartCopies(Protocol):
    """Exports and restores kept starts, which record the grace periods of deleted records.

    Errors are those of `ClusterRecoveryService`.
    """

    def export(self) -> AsyncIterator[tuple[str, bytes]]:
        """Yields the encoded kept starts in pages, each with the cluster's id."""

    async def restore(self, page: bytes, *, is_own: bool, trashed: Collection[KafkaUuid]) -> None:
        """Merges an exported page into the database's kept starts; see `RestoreKeptStartsRequest`."""

    async def record_trashed_ends(self, ends: Sequence[TrashedEnd]) -> None:
        """Replaces what is recorded of these partitions."""
