"""Task keys, states and outcomes."""

from dataclasses import dataclass, field
from enum import IntEnum, StrEnum

from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.local_log import LogChange
from aquifer_core.segment import RemoteLogSegmentMetadata


class TaskType(IntEnum):
    """Tasks of a partition; values are those of `aquifer.manager.v1.TaskType`."""

    COPY = 1
    EXPIRATION = 2
    FOLLOWER = 3
    PARTITION_DELETION = 4
    SCRUB = 5
    REWRITE = 6


@dataclass(frozen=True, slots=True, order=True)
class TaskKey:
    """Identifies a task. Only follower tasks belong to one broker; for the others `broker_id` is -1."""

    topic_id_partition: TopicIdPartition
    type: TaskType
    broker_id: int = -1


class Remedy(StrEnum):
    """Repair for a scrub finding."""

    NONE = ""
    REMOVE = "remove"
    COPY_AGAIN = "copy_again"


class ActionKind(StrEnum):
    """Action that a run took, or would take, on a segment."""

    COPIED = "copied"
    DELETED = "deleted"
    MERGED = "merged"
    COMPACTED = "compacted"
    MISSING = "missing"
    EXTRA = "extra"
    CORRUPT = "corrupt"


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskAction:
    """An action of a run, or a scrub finding; `reason` is a stable code.

    Attributes:
        remedy: the automatic repair for a finding, if any.
        healed: whether the repair succeeded.
        detail: why there is no remedy or why it failed.
    """

    segment: RemoteLogSegmentMetadata
    action: ActionKind
    reason: str
    remedy: Remedy = Remedy.NONE
    healed: bool = False
    detail: str = ""


class Deferral(StrEnum):
    """Reason a run was deferred."""

    BROKER_SLOTS = "broker places"
    COPY_QUOTA = "copy quota"
    COMPACTION_MEMORY = "compaction memory"


@dataclass(frozen=True, slots=True, kw_only=True)
class Idle:
    """The conditions under which further runs of a task would find nothing to do.

    Attributes:
        layout: the log's layout that the run saw; None if the task does not depend on the log.
        max_local_only_bytes: the most bytes that the log may have outside remote storage; None: any.
        until_ms: the wall-clock time at which something becomes due; None: never.
    """

    layout: int | None = None
    max_local_only_bytes: int | None = None
    until_ms: int | None = None

    def is_ended_by(self, change: LogChange) -> bool:
        """Whether the task may have work after a change of its log."""
        max_bytes = self.max_local_only_bytes
        is_too_large = max_bytes is not None and change.local_only_bytes > max_bytes
        return is_too_large or self.layout not in (None, change.layout)


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskOutcome:
    """Result of a successful run.

    Attributes:
        more_work: the run stopped early; a task is due again immediately, and a scrub must be
            repeated by its caller.
        finished: the task is complete and will not run again.
        deferred: the run ended because it would have had to wait. One that did nothing counts
            neither as success nor as failure.
        retry_in_s: how long to wait; None if unknown.
        idle: set if the task need not run at every interval.
    """

    actions: tuple[TaskAction, ...] = ()
    more_work: bool = False
    finished: bool = False
    deferred: Deferral | None = None
    retry_in_s: float | None = None
    idle: Idle | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskState:
    """A task's state.

    Attributes:
        next_run_in_ms: 0: due; -1: not scheduled (running or paused).
        since_success_ms: -1: never succeeded.
        without_success_ms: since the last success, or since the task was added or stopped being
            idle; 0 while it is idle.
        last_error_reason: empty when the last run succeeded.
        deferred: the last run ended because it would have had to wait.
    """

    key: TaskKey
    running: bool
    next_run_in_ms: int
    since_success_ms: int
    without_success_ms: int
    consecutive_failures: int
    last_error_reason: str
    last_error: str
    runs: int
    deferred: Deferral | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskHealth:
    """The number of failing tasks of one type, and their highest `TaskState.without_success_ms`."""

    failing: int
    without_success_ms: int
