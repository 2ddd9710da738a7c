"""Due time and run history of a scheduled task."""

import asyncio
from dataclasses import dataclass, field

from aquifer_core.errors import AquiferError, ErrorReason

from aquifer_manager.domain.scheduling.tasks import Deferral, Idle, TaskKey, TaskOutcome, TaskState


@dataclass(slots=True, kw_only=True, eq=False)
class TaskEntry:
    """Mutable state of one task.

    Attributes:
        active_s: when the task was added, or stopped being idle.
        ended_s: when its last run ended.
        idle: set while the task waits for a change instead of running at every interval. A periodic
            sweep also activates idle tasks, in case a change was missed.
        has_changed: an input changed during the run in progress, so the task does not become idle.
        ticket: identifies the task's current item in the queue; -1 if it is not queued.
        removed: the task is dropped when the run in progress ends.
        due_again: something asked for another run during the one in progress.
        deferred: why the last run ended instead of waiting; None if it did not.
        waiters: callers waiting for the result of a requested run.
        waiting_for_turn: waiters whose run was deferred.
    """

    key: TaskKey
    active_s: float
    ended_s: float = 0.0
    idle: Idle | None = None
    has_changed: bool = False
    ticket: int = -1
    due_s: float = 0.0
    running: bool = False
    removed: bool = False
    due_again: bool = False
    runs: int = 0
    consecutive_failures: int = 0
    last_success_s: float | None = None
    last_error_reason: str = ""
    last_error: str = ""
    deferred: Deferral | None = None
    waiters: list[asyncio.Future[TaskOutcome]] = field(default_factory=list)
    waiting_for_turn: list[asyncio.Future[TaskOutcome]] = field(default_factory=list)

    @property
    def is_asked_for(self) -> bool:
        """Whether a caller is waiting for a run, even of a paused task."""
        return bool(self.waiters or self.waiting_for_turn)

    def without_success_ms(self, now_s: float) -> int:
        """Returns how long the task has been active without succeeding; 0 while it is idle."""
        since_s = max(self.active_s, self.last_success_s or self.active_s)
        return 0 if self.idle else round((now_s - since_s) * 1000)

    def state(self, now_s: float) -> TaskState:
        """Returns a snapshot for reports, where -1 means "not scheduled" or "never succeeded"."""
        scheduled = self.ticket >= 0 or self.idle is not None
        # An idle task never reports 0, which would mean "due now". Its `due_s` may be only an
        # estimate of the next sweep, and may have passed.
        soonest_ms = 1 if self.idle else 0
        succeeded_s = self.last_success_s
        return TaskState(
            key=self.key,
            running=self.running,
            next_run_in_ms=max(soonest_ms, round((self.due_s - now_s) * 1000)) if scheduled else -1,
            since_success_ms=-1 if succeeded_s is None else round((now_s - succeeded_s) * 1000),
            without_success_ms=self.without_success_ms(now_s),
            consecutive_failures=self.consecutive_failures,
            last_error_reason=self.last_error_reason,
            last_error=self.last_error,
            runs=self.runs,
            deferred=self.deferred,
        )

    def succeeded(self, outcome: TaskOutcome, now_s: float) -> None:
        self.last_success_s = now_s
        self.consecutive_failures = 0
        self.last_error_reason = self.last_error = ""
        self.removed = self.removed or outcome.finished

    def failed(self, error: BaseException) -> None:
        known = error if isinstance(error, AquiferError) else None
        self.consecutive_failures += 1
        self.last_error_reason = (known.reason if known else ErrorReason.INTERNAL).value
        self.last_error = str(error) if known else repr(error)
