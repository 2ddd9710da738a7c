"""The manager's in-memory partition state, all of it derivable from metadata."""

import asyncio
from dataclasses import dataclass, field

from aquifer_core.capabilities.partition_summary import PartitionSummary
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.remote_log.partition_role import TopicConfig
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate


@dataclass(frozen=True, slots=True, kw_only=True)
class Uncommitted:
    """An uploaded copy whose COPY_SEGMENT_FINISHED has an unknown outcome."""

    metadata: RemoteLogSegmentMetadata
    update: RemoteLogSegmentMetadataUpdate
    leader_epoch: int
    remote_log_index: bytes | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class IdlePlan:
    """The inputs of an empty retention plan, which stays empty while they are unchanged.

    Attributes:
        version: the partition's metadata version.
        lineage: the leader's lineage.
        log_start_offset: the leader's log start offset.
        log_end_offset: lower bound of the leader's log end offset; all segments end before it.
        retention_ms: the topic's time limit.
        retention_bytes: the topic's size limit.
        remote_bytes: remote size of the lineage.
        until_ms: wall-clock time at which the next segment expires; None for never.
    """

    version: int
    lineage: tuple[LeaderEpochEntry, ...]
    log_start_offset: int
    log_end_offset: int
    retention_ms: int
    retention_bytes: int
    remote_bytes: int
    until_ms: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class RewriteWait:
    """The conditions for checking again whether a partition needs a rewrite. Any one suffices.

    Attributes:
        config: The topic's config at the last check. A change causes a check.
        new_segments: The value of `PartitionWork.new_segments` that causes a check.
        until_ms: The time of the next check.
        log_start_offset: The log start at the last check. A higher one causes a check from the time
            `trim_ms` on.
    """

    config: TopicConfig
    new_segments: int
    until_ms: int
    log_start_offset: int
    trim_ms: int


@dataclass(slots=True, kw_only=True)
class PartitionWork:
    """In-memory state of one partition; survives leader changes but not restarts.

    Attributes:
        beginning: lock held while a task initializes a new leader epoch.
        leader_epoch: the epoch for which `announced`, `copied_offset`, `recorded_log_start` and
            `fenced` hold.
        announced: metadata knows this leader epoch, so older leaders are fenced.
        copied_offset: highest remote offset of the lineage; -1: nothing; None: not looked up yet.
        recorded_log_start: log start offset that metadata is known to have.
        fenced: metadata knows a higher leader epoch; nothing is done until the partition is
            announced again.
        in_progress: unresolved copies, which retention skips.
        begun: started copies, including finished ones that the broker may not know of yet.
        stored: uploaded copies that wait for older ones to commit.
        uncommitted: copies to finish before anything else.
        failed: copies to roll back first.
        probing: the last copy failed, so one at a time is tried until one succeeds.
        reported_s: monotonic time at which the highest remote offset was last reported to the
            broker.
        idle_plan: retention has nothing to delete for now.
        empty_summary: a summary without segments from the start of the leader epoch, which serves
            the first expiration run.
        new_segments: counts this manager's copies, and those of links and other managers that it
            has found.
        rewrite_blocked_ms: since when something has prevented a rewrite that is due.
        observed: last known state of the local log with its rolled segments.
        lagging: base offset of the oldest segment that is not remote, and when that was seen first,
            by the wall clock.
    """

    topic_id_partition: TopicIdPartition
    beginning: asyncio.Lock = field(default_factory=asyncio.Lock)
    leader_epoch: int = -1
    announced: bool = False
    copied_offset: int | None = None
    recorded_log_start: int = -1
    fenced: bool = False
    in_progress: set[KafkaUuid] = field(default_factory=set)
    begun: dict[KafkaUuid, RemoteLogSegmentMetadata] = field(default_factory=dict)
    stored: dict[KafkaUuid, RemoteLogSegmentMetadata] = field(default_factory=dict)
    uncommitted: dict[KafkaUuid, Uncommitted] = field(default_factory=dict)
    failed: dict[KafkaUuid, RemoteLogSegmentMetadata] = field(default_factory=dict)
    probing: bool = False
    reported_s: float = float("-inf")
    idle_plan: IdlePlan | None = None
    empty_summary: PartitionSummary | None = None
    new_segments: int = 0
    rewrite_wait: RewriteWait | None = None
    rewrite_blocked_ms: int | None = None
    observed: LogDescription | None = None
    lagging: tuple[int, int] | None = None
    copied_segments: int = 0
    copied_bytes: int = 0
    deleted_segments: int = 0
    constraint_violations: int = 0

    def begin_epoch(self, leader_epoch: int) -> None:
        """Clears the state of another leader epoch, and any fence. Copies in progress stay."""
        self.idle_plan = None
        if leader_epoch != self.leader_epoch:
            self.forget_remote_state()
        self.leader_epoch = leader_epoch
        self.fenced = False

    def forget_remote_state(self) -> None:
        """Has the next task ask metadata again.

        The remote data can be deleted within a leader epoch, by switching tiering off.
        """
        self.announced = False
        self.copied_offset = None
        self.recorded_log_start = -1
        self.idle_plan = self.rewrite_wait = self.empty_summary = None

    @property
    def highest_remote_offset(self) -> int:
        """The highest remote offset known to the broker or this manager; -1 if none or unknown."""
        reported = -1 if self.observed is None else self.observed.highest_remote_offset
        return reported if self.copied_offset is None else max(reported, self.copied_offset)

    def note_observed(self, log: LogDescription, now_ms: int) -> None:
        """Records the latest description of the log, and since when its oldest uncopied segment waits."""
        self.observed = log
        highest_remote = self.highest_remote_offset
        uncopied_bases = (
            segment.base_offset for segment in log.segments if segment.end_offset > highest_remote
        )
        if (oldest := next(uncopied_bases, None)) is None:
            self.lagging = None
        elif self.lagging is None or self.lagging[0] != oldest:
            self.lagging = (oldest, now_ms)

    def local_only_bytes(self, log: LogDescription) -> int:
        """Returns the bytes of the log that are neither remote nor being copied.

        Size retention adds them to the remote bytes, so too high a result would delete too much.
        The broker's own count can be too high, because metadata knows of a finished copy before the
        broker does, and a broker that has just started knows of none. The copies that the broker
        does not know of are therefore subtracted.

        As a side effect, the finished copies that the broker knows of are removed from `begun`.
        """
        known_to_broker = log.highest_remote_offset
        for segment_id, segment in list(self.begun.items()):
            if segment_id not in self.in_progress and segment.end_offset <= known_to_broker:
                del self.begun[segment_id]
        unknown_to_broker = [
            copy for copy in self.begun.values() if copy.end_offset > known_to_broker
        ]
        # This is true if this manager's copies begin where the broker's knowledge ends.
        own_copies_adjoin = any(
            copy.start_offset <= known_to_broker + 1 for copy in unknown_to_broker
        )
        if self.copied_offset is None or (
            self.copied_offset > known_to_broker and not own_copies_adjoin
        ):
            # Another manager copied data that the broker is unaware of; its size is unknown.
            return 0
        return max(
            0, log.local_only_bytes - sum(copy.segment_size_bytes for copy in unknown_to_broker)
        )

    def knows_all_copies(self, log: LogDescription, highest_end_offset: int) -> bool:
        """Whether all copies up to `highest_end_offset` were made here or are known to the broker."""
        ends = [copy.end_offset for copy in self.begun.values()]
        return highest_end_offset <= max([log.highest_remote_offset, *ends])

    def note_copied(self, metadata: RemoteLogSegmentMetadata, leader_epoch: int) -> None:
        """Records that a copy started in the given leader epoch has finished."""
        if metadata.segment_id.id not in self.in_progress:
            return
        self.in_progress.discard(metadata.segment_id.id)
        self.idle_plan = self.empty_summary = None
        self.copied_segments += 1
        self.new_segments += 1
        self.copied_bytes += metadata.segment_size_bytes
        if self.copied_offset is not None and self.leader_epoch == leader_epoch:
            self.copied_offset = max(self.copied_offset, metadata.end_offset)
