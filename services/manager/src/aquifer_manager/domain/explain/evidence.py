"""Evidence for explanations, collected once; a failed lookup is kept as an error."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from aquifer_core.capabilities.task_pauses import TaskPause
from aquifer_core.errors import AquiferError, ErrorReason
from aquifer_core.ids import KafkaUuid
from aquifer_core.ports import RetentionPlan
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.remote_log.partition_role import TopicConfig
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.domain.explain.listing import Listing
from aquifer_manager.domain.explain.reasons import WhyReason
from aquifer_manager.domain.partitions.state import PartitionWork
from aquifer_manager.domain.partitions.topic_config import EffectiveRetention
from aquifer_manager.domain.retention.deletion_failures import FailedDeletion
from aquifer_manager.domain.scheduling.tasks import TaskState, TaskType

_REASONS: Final = {
    ErrorReason.OBJECT_STORE_UNAVAILABLE: WhyReason.STORE_UNREACHABLE,
    ErrorReason.DATABASE_UNAVAILABLE: WhyReason.METADATA_UNREACHABLE,
    ErrorReason.NOT_LEADER: WhyReason.LEADERSHIP_MOVED,
    ErrorReason.STALE_LEADER_EPOCH: WhyReason.LEADER_FENCED,
    ErrorReason.OFFSET_CONSTRAINT: WhyReason.OFFSETS_CONTRADICT,
    ErrorReason.ENCRYPTION_KEY_UNAVAILABLE: WhyReason.ENCRYPTION_KEY_UNAVAILABLE,
}


def reason_of_error(error_reason: str, otherwise: WhyReason) -> WhyReason:
    """The explanation that corresponds to an error's reason."""
    return {cause.value: reason for cause, reason in _REASONS.items()}.get(error_reason, otherwise)


def next_run(task: TaskState) -> str:
    """Describes when a task runs next."""
    if task.running:
        return "running"
    return f"due in {task.next_run_in_ms} ms" if task.next_run_in_ms > 0 else "due now"


def paused_text(pauses: tuple[TaskPause, ...]) -> str:
    """Describe a pause: scope, author, start time and reason."""
    return "copies and expirations are paused: " + "; ".join(map(_pause_text, pauses))


def _pause_text(pause: TaskPause) -> str:
    since = datetime.fromtimestamp(pause.since_ms / 1000, UTC).isoformat(timespec="seconds")
    what = "the whole topic" if isinstance(pause.target, str) else "this partition"
    by = f" by {pause.paused_by}" if pause.paused_by else ""
    return f"{what} since {since}{by}{f' ({pause.reason})' if pause.reason else ''}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Unknown:
    """The reason that a lookup failed."""

    reason: WhyReason
    text: str
    error: AquiferError | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """State of a partition at one moment.

    Attributes:
        config: None when no broker announced the partition.
        log: the leader's log.
        listing: the relevant segments in metadata.
        plan: what retention would delete now; None when metadata or log are not known.
        tasks: the partition's tasks, by type.
        failing: deletions that fail, by segment.
    """

    now_ms: int
    config: TopicConfig | None
    work: PartitionWork | None
    log: LogDescription | Unknown
    listing: Listing | Unknown
    plan: RetentionPlan | None
    tasks: Mapping[TaskType, TaskState]
    pauses: tuple[TaskPause, ...]
    failing: Mapping[KafkaUuid, FailedDeletion]
    retention: EffectiveRetention | None
    copy_abandoned_after_ms: int

    def chosen(self) -> list[RemoteLogSegmentMetadata]:
        """The segments to explain; empty if metadata is unavailable."""
        return [] if isinstance(self.listing, Unknown) else self.listing.chosen

    def highest_remote_offset(self) -> int:
        """The highest remote offset known to this manager or the broker, or -1."""
        reported = -1 if isinstance(self.log, Unknown) else self.log.highest_remote_offset
        copied = self.work.copied_offset if self.work is not None else None
        return reported if copied is None else max(reported, copied)
