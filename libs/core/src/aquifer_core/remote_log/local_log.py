"""What a broker reports to the manager about a local log."""

from dataclasses import dataclass
from typing import NamedTuple

from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry


@dataclass(frozen=True, slots=True, kw_only=True)
class RolledSegment:
    """A local segment that gets no more records.

    Attributes:
        base_offset: first offset, inclusive; names the files.
        end_offset: the next segment's base offset - 1, inclusive.
        size_bytes: of the `.log` file.
        max_timestamp_ms: largest record timestamp, else the file's modification time; -1 when unknown.
        has_aborted_transactions: whether it has a transaction index.
    """

    base_offset: int
    end_offset: int
    size_bytes: int
    max_timestamp_ms: int
    has_aborted_transactions: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ActiveSegment:
    """The segment that is written to, and what will roll it.

    Attributes:
        max_bytes: the effective `segment.bytes`.
        roll_after_ms: the first record with a later timestamp rolls it.
        idle_roll_at_ms: when it is rolled even if no record arrives; None: never.
        max_timestamp_ms: its largest record timestamp; not positive if that is unknown.
    """

    size_bytes: int
    max_bytes: int
    roll_after_ms: int
    idle_roll_at_ms: int | None
    max_timestamp_ms: int = 0


class RetentionPreview(NamedTuple):
    """A log's retention limits and the segments that breach them. `end_offset` is inclusive, -1 for none."""

    retention_ms: int
    retention_bytes: int
    segments: int
    size_bytes: int
    end_offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LogQuery:
    """Query for one log and up to `max_segments` rolled segments ending at or after
    `segments_from_offset`.

    With `catch_up`, a leader's log first gets every record that was acknowledged, which the home of
    a coordinated partition may lack.
    """

    topic_id_partition: TopicIdPartition
    segments_from_offset: int = 0
    max_segments: int = 0
    preview_retention: bool = False
    catch_up: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LogDescription:
    """State of one local log.

    Attributes:
        highest_remote_offset: the broker's view; -1 for none.
        leader_epochs: the leader epoch checkpoint, ascending.
        segments: rolled ones, oldest first.
        local_only_bytes: bytes above `highest_remote_offset`, the active segment included.
        retention_preview: None unless the query asked for it.
        active_segment: None if it is empty, or the query asked for no segments.
        released_offset: no replica of a diskless partition starts from a remote segment below it.
        layout: a hash of the role, the segments and the offsets that tiering depends on, which
            appends to the active segment do not change.
        deleted_from_offset: the first of the deleted records that the log holds until they are
            tiered for the trash; None if it has none.
    """

    topic_id_partition: TopicIdPartition
    leader: bool
    leader_epoch: int
    log_start_offset: int
    local_log_start_offset: int
    last_stable_offset: int
    high_watermark: int
    log_end_offset: int
    highest_remote_offset: int
    leader_epochs: tuple[LeaderEpochEntry, ...]
    segments: tuple[RolledSegment, ...] = ()
    local_only_bytes: int = 0
    local_bytes: int = 0
    local_segments: int = 0
    retention_preview: RetentionPreview | None = None
    active_segment: ActiveSegment | None = None
    released_offset: int = 0
    layout: int = 0
    deleted_from_offset: int | None = None

    @property
    def kept_start_offset(self) -> int:
        """The first offset that is to be tiered, whether or not it is deleted."""
        kept = self.deleted_from_offset
        return self.log_start_offset if kept is None else kept

    def epoch_cache(self) -> LeaderEpochCache:
        """The lineage as a queryable cache."""
        return LeaderEpochCache(self.leader_epochs)

    def lineage(self) -> dict[int, int]:
        """Leader epoch -> start offset, ascending."""
        return {entry.epoch: entry.start_offset for entry in self.leader_epochs}


@dataclass(frozen=True, slots=True, kw_only=True)
class LogChange:
    """The present state of a log that has changed. The fields are those of `LogDescription`."""

    topic_id_partition: TopicIdPartition
    layout: int
    last_stable_offset: int
    log_end_offset: int
    local_only_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LogChanges:
    """A page of a broker's changed logs, with the cursor from which to continue."""

    changes: tuple[LogChange, ...]
    cursor: str
    has_more: bool = False
