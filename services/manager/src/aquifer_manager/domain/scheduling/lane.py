"""Runs the tasks of one type by due time, with bounded concurrency.

The queue is a heap of (due time, ticket, task entry). Scheduling a task again gives it a new
*ticket* and leaves its old item in the heap. An item whose ticket differs from its entry's is
*stale*, and is skipped. A *waiter* is the future of a caller that has requested a run with
`run_now`.
"""

import asyncio
import contextvars
import heapq
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import count, islice
from typing import Final, Protocol

import structlog
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.local_log import LogChange
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.runtime.checked_clock import expiry_time_ms

from aquifer_manager.domain.scheduling import errors
from aquifer_manager.domain.scheduling.entry import TaskEntry
from aquifer_manager.domain.scheduling.tasks import (
    Idle,
    TaskHealth,
    TaskKey,
    TaskOutcome,
    TaskState,
)

logger = structlog.get_logger(__name__)

_SWEPT_PER_INTERVAL: Final = 50
_MAX_SWEEP_INTERVALS: Final = 120
_SETTLING_SHARE: Final = 0.5
"""The share of the interval between a change and the run that it causes. A copy changes a log
several times within seconds.
"""
_NOT_QUEUED: Final = -1
"""The ticket of a task that has no current item in the queue."""
_MAX_STALE_ENTRIES: Final = 1000
_POSTPONED_S: Final = 10.0
_MAX_POSTPONED_MS: Final = 300_000

TaskRunner = Callable[[TaskKey], Awaitable[TaskOutcome]]


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneSettings:
    """Settings of a task lane.

    Attributes:
        size: maximum concurrent runs.
        interval_s: delay after a successful run.
        backoff: delay after a failed run.
        run_timeout_s: a run that takes longer is cancelled and counts as failed.
    """

    size: int
    interval_s: float
    backoff: Backoff
    run_timeout_s: float


class TaskGate(Protocol):
    """Blocks the tasks of some partitions unless a run is explicitly requested."""

    def is_paused(self, tip: TopicIdPartition) -> bool:
        """Whether a partition's tasks are blocked, according to cached state."""
        ...

    async def refresh_if_stale(self) -> None:
        """Refreshes the cached state before a run; raises on failure."""
        ...


class TaskLane:
    """A set of tasks that run repeatedly; never two runs of one task at a time.

    A task is *scheduled* for a due time, *running*, *idle* or *paused*. A due task starts when one
    of the lane's slots is free, and its run decides what follows. The task is due again at once if
    it has more work, after a backoff if it has failed, and otherwise after the interval or the
    delay that the run names. A finished task is dropped. A run that reports `Idle` makes the task
    idle, unless an input changed during the run. A task that comes due while the gate blocks it is
    paused: it leaves the queue until `due_now` or `run_now` brings it back.

    The idle state lets a manager have many quiet partitions without running their tasks at every
    interval. The cost is that a missed change goes unnoticed until the sweep reaches the task,
    which can take about 120 intervals.

    A failed task is always scheduled again, whatever it raised. A task that was removed while it
    ran is dropped when that run ends. The oldest due task goes first, so none starves. Runs begin
    in an empty context: each is the root of its own trace.

    An idle task runs only when its time has come, when it is activated, or when the sweep reaches
    it. `run` starts the lane. `gate` blocks the runs that nobody requested. `lent` returns the
    slots that stalled runs have lent out, minus those borrowed; call `wake` when it changes. While
    `gives_way` is true of a partition, its periodic runs wait, for up to five minutes.
    """

    def __init__(
        self,
        name: str,
        runner: TaskRunner,
        settings: LaneSettings,
        *,
        clock: Clock,
        gate: TaskGate | None = None,
        lent: Callable[[], int] = lambda: 0,
        gives_way: Callable[[TopicIdPartition], bool] = lambda _: False,
    ) -> None:
        self.name = name
        self._runner = runner
        self._settings = settings
        self._clock = clock
        self._gate = gate
        self._lent = lent
        self._gives_way = gives_way
        self._entries: dict[TaskKey, TaskEntry] = {}
        self._active: dict[TaskKey, TaskEntry] = {}
        self._idle: dict[TaskKey, TaskEntry] = {}  # in the order in which they became idle
        self._of_partition: dict[TopicIdPartition, set[TaskKey]] = {}
        self._heap: list[tuple[float, int, TaskEntry]] = []
        self._tickets = count()
        self._running = 0
        self._wake = asyncio.Event()
        self._stopping = False

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, key: TaskKey) -> bool:
        entry = self._entries.get(key)
        return entry is not None and not entry.removed

    def keys_of(self, tip: TopicIdPartition) -> set[TaskKey]:
        """The tasks of a partition."""
        return {key for key in self._of_partition.get(tip, ()) if key in self}

    def add(self, key: TaskKey) -> None:
        """Adds a task that is due now, unless it exists."""
        entry = self._entries.get(key)
        if entry is not None and entry.removed:
            # The task was discarded during a run that is still in progress, so it is revived.
            entry.removed = False
            entry.due_again = True
        elif entry is None:
            entry = self._entries[key] = TaskEntry(key=key, active_s=self._clock.monotonic_s())
            self._active[key] = entry
            self._of_partition.setdefault(key.topic_id_partition, set()).add(key)
            self._schedule(entry, 0.0)

    def discard(self, key: TaskKey) -> None:
        """Ends a task; a run in progress completes."""
        entry = self._entries.get(key)
        if entry is None:
            return
        entry.removed = True
        if not entry.running:
            self._drop(entry)

    def due_now(self, key: TaskKey) -> None:
        """Makes a task due now, even if it is idle or paused. Unknown tasks are ignored.

        A task that is running becomes due as soon as that run ends.
        """
        entry = self._entries.get(key)
        if entry is None:
            return
        if entry.running:
            entry.due_again = True
        elif entry.idle or entry.due_s > self._clock.monotonic_s() or entry.ticket < 0:
            # A task that is already queued and due is left alone, and keeps its place in the queue.
            self._end_idle(entry)
            self._schedule(entry, 0.0)

    def activate(self, key: TaskKey, change: LogChange | None = None) -> None:
        """Schedules an idle task to run within the interval. Unknown tasks are ignored.

        If `change` is given, the task stays idle unless that change of its log may give it work. A
        task that is running does not become idle after that run.
        """
        entry = self._entries.get(key)
        if entry is None:
            return
        if entry.running:
            entry.has_changed = True
        elif entry.idle and (change is None or entry.idle.is_ended_by(change)):
            self._activate(entry, self._settings.interval_s * _SETTLING_SHARE)

    def sweep(self) -> None:
        """Activates the tasks that have been idle longest, in case a change was missed. Call it once per interval."""
        for entry in list(islice(self._idle.values(), self._swept_per_interval())):
            self._activate(entry, 0.0)

    def reset_timers(self) -> None:
        """Recomputes the due times of idle tasks, after the wall clock has jumped."""
        for entry in self._idle.values():
            self._set_timer(entry)

    async def run_now(self, key: TaskKey) -> TaskOutcome:
        """Runs a task in the next free slot, even if paused. Returns the result of a run started after this call.

        Raises:
            RemoteResourceNotFoundError: no such task, or it was removed before it ran.
            Exception: the run failed.
        """
        entry = self._entries.get(key)
        if entry is None or entry.removed:
            raise errors.no_such_task(key)
        waiter: asyncio.Future[TaskOutcome] = asyncio.get_running_loop().create_future()
        entry.waiters.append(waiter)
        self.due_now(key)
        return await waiter

    def state(self, key: TaskKey) -> TaskState | None:
        entry = self._entries.get(key)
        if entry is None:
            return None
        return entry.state(self._clock.monotonic_s())

    def states(self) -> list[TaskState]:
        return [state for key in list(self._entries) if (state := self.state(key)) is not None]

    def failing(self) -> list[TaskKey]:
        return [key for key, entry in self._active.items() if entry.last_error_reason]

    def health(self) -> TaskHealth:
        """Summarizes the tasks without visiting the idle ones. Other threads may call it."""
        now_s, active = self._clock.monotonic_s(), list(self._active.values())
        return TaskHealth(
            failing=sum(entry.consecutive_failures > 0 for entry in active),
            without_success_ms=max(
                (entry.without_success_ms(now_s) for entry in active), default=0
            ),
        )

    def due_within(self, horizon_s: float, max_tasks: int) -> list[TaskKey]:
        """Returns up to `max_tasks` tasks that are due within `horizon_s`, earliest first.

        The tasks stay queued.
        """
        until_s = self._clock.monotonic_s() + horizon_s
        due: list[tuple[float, int, TaskEntry]] = []
        while self._heap and self._heap[0][0] <= until_s and len(due) < max_tasks:
            _, ticket, entry = queued = heapq.heappop(self._heap)
            if entry.ticket == ticket:
                due.append(queued)
        for queued in due:
            heapq.heappush(self._heap, queued)
        return [entry.key for _, _, entry in due]

    def has_room(self) -> bool:
        """Whether a slot is free and no due task is waiting for it."""
        while self._heap and self._heap[0][2].ticket != self._heap[0][1]:
            heapq.heappop(self._heap)  # a stale item
        is_due = bool(self._heap) and self._heap[0][0] <= self._clock.monotonic_s()
        return self._is_slot_free() and not is_due

    def wake(self) -> None:
        """Recheck whether a run can start."""
        self._wake.set()

    def stop(self) -> None:
        """Begins no further runs; `run` returns when the runs in progress have ended."""
        self._stopping = True
        self._wake.set()

    async def run(self) -> None:
        """Runs tasks until `stop`, whatever they raise; cancelling it cancels the runs in progress."""
        self._running = 0
        async with asyncio.TaskGroup() as runs:
            while not self._stopping:
                entry = await self._next_due()
                if entry is None:
                    break
                entry.running = True
                self._running += 1
                runs.create_task(
                    self._execute(entry),
                    name=f"{self.name} {entry.key.topic_id_partition}",
                    context=contextvars.Context(),
                )

    async def _next_due(self) -> TaskEntry | None:
        """Waits for a free slot and a due task, and takes that task from the queue.

        Unless a caller waits for its run, a task that must give way is queued again for later, and
        a paused task stays out of the queue. Returns None once the lane is stopping.
        """
        while not self._stopping:
            self._wake.clear()
            if not self._is_slot_free():
                await self._wake.wait()
                continue
            now_s = self._clock.monotonic_s()
            while self._heap:
                due_s, ticket, entry = self._heap[0]
                if entry.ticket == ticket and due_s > now_s:
                    break
                heapq.heappop(self._heap)
                is_stale = entry.ticket != ticket
                if is_stale:
                    continue
                entry.ticket = _NOT_QUEUED
                self._end_idle(entry)
                if not entry.is_asked_for and self._is_postponed(entry, now_s):
                    self._schedule(entry, _POSTPONED_S)
                elif entry.is_asked_for or not self._is_paused(entry):
                    return entry
            await self._sleep(self._heap[0][0] - now_s if self._heap else None)
        return None

    def _is_paused(self, entry: TaskEntry) -> bool:
        return self._gate is not None and self._gate.is_paused(entry.key.topic_id_partition)

    def _is_postponed(self, entry: TaskEntry, now_s: float) -> bool:
        return (
            self._gives_way(entry.key.topic_id_partition)
            and entry.without_success_ms(now_s) < _MAX_POSTPONED_MS
        )

    def _is_slot_free(self) -> bool:
        return self._running - self._lent() < self._settings.size

    async def _sleep(self, delay_s: float | None) -> None:
        """Waits until the lane is woken, or for at most `delay_s` if that is given."""
        if delay_s is None:
            await self._wake.wait()
            return
        async with asyncio.TaskGroup() as group:
            waits = [
                group.create_task(self._clock.sleep(delay_s)),
                group.create_task(self._wake.wait()),
            ]
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for wait in waits:
                wait.cancel()

    async def _execute(self, entry: TaskEntry) -> None:
        try:
            await self._run_once(entry)
        finally:
            self._running -= 1
            self._wake.set()

    async def _run_once(self, entry: TaskEntry) -> None:
        """Runs a task within the time limit, records the result, and schedules what follows.

        A run that nobody requested is skipped, and not counted, if the refreshed gate shows that
        its partition is paused.
        """
        waiters = entry.waiting_for_turn + entry.waiters
        entry.waiters, entry.waiting_for_turn = [], []
        entry.due_again = entry.has_changed = False
        entry.runs += 1
        try:
            async with asyncio.timeout(self._settings.run_timeout_s) as deadline:
                if self._gate is not None and not waiters:
                    await self._gate.refresh_if_stale()
                    if self._is_paused(entry):
                        entry.runs -= 1
                        self._end_run(entry, 0.0)
                        return
                outcome = await self._runner(entry.key)
        except KeyboardInterrupt, SystemExit:
            raise
        except BaseException as error:
            if errors.is_really_cancelled(error):
                entry.waiters += waiters  # If the lane is started again, its run answers them.
                self._end_run(entry, 0.0)
                raise
            limit_s = self._settings.run_timeout_s if deadline.expired() else None
            self._record_failure(
                entry, errors.explained(self.name, entry.key, error, limit_s), waiters
            )
        else:
            self._record_outcome(entry, outcome, waiters)

    def _record_outcome(
        self, entry: TaskEntry, outcome: TaskOutcome, waiters: list[asyncio.Future[TaskOutcome]]
    ) -> None:
        """Records a run that did not fail, schedules the task again, and answers the waiters.

        A run that was deferred before it did anything does not count, and its waiters wait for the
        next run.
        """
        entry.deferred = outcome.deferred
        if outcome.deferred and not outcome.actions:
            entry.runs -= 1
            entry.waiting_for_turn += waiters
            self._end_run(entry, self._delay_after_s(outcome))
            return
        if entry.consecutive_failures:
            logger.info("task_recovered", lane=self.name, failures=entry.consecutive_failures)
        entry.succeeded(outcome, self._clock.monotonic_s())
        if outcome.more_work:
            self._end_run(entry, 0.0)
        else:
            self._end_run(entry, self._delay_after_s(outcome), outcome.idle)
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(outcome)

    def _delay_after_s(self, outcome: TaskOutcome) -> float:
        return self._settings.interval_s if outcome.retry_in_s is None else outcome.retry_in_s

    def _record_failure(
        self, entry: TaskEntry, error: BaseException, waiters: list[asyncio.Future[TaskOutcome]]
    ) -> None:
        """Records and logs a failed run, schedules a retry after the backoff, and fails the waiters."""
        entry.failed(error)
        delay_s = self._settings.backoff.delay_s(entry.consecutive_failures)
        logger.warning(
            "task_failed",
            lane=self.name,
            topic=entry.key.topic_id_partition.topic,
            partition=entry.key.topic_id_partition.partition,
            reason=entry.last_error_reason,
            error=entry.last_error,
            failures=entry.consecutive_failures,
            retry_in_s=round(delay_s, 3),
            exc_info=None if isinstance(error, AquiferError) else error,
        )
        self._end_run(entry, delay_s)
        for waiter in waiters:
            if not waiter.done():
                waiter.set_exception(
                    error if isinstance(error, Exception) else errors.foreign_error(error)
                )

    def _end_run(self, entry: TaskEntry, delay_s: float, idle: Idle | None = None) -> None:
        """Drops a task after its run, schedules it again, or makes it idle.

        `delay_s` is the time until the next periodic run. `idle` is set if the run reported that
        the task may become idle.
        """
        entry.running, entry.ended_s = False, self._clock.monotonic_s()
        if entry.removed:
            self._drop(entry)
        elif entry.due_again or entry.waiters:
            self._schedule(entry, 0.0)
        elif idle is None or entry.has_changed:
            self._schedule(entry, delay_s)
        else:
            entry.idle = idle
            self._idle[entry.key] = self._active.pop(entry.key)
            # Estimates for operators when the sweep will reach the task. The sweep does not use it.
            sweeps = math.ceil(len(self._idle) / self._swept_per_interval())
            entry.due_s = entry.ended_s + sweeps * self._settings.interval_s
            self._set_timer(entry)

    def _swept_per_interval(self) -> int:
        return max(_SWEPT_PER_INTERVAL, math.ceil(len(self._entries) / _MAX_SWEEP_INTERVALS))

    def _set_timer(self, entry: TaskEntry) -> None:
        """Queues an idle task for the wall-clock time at which something becomes due, if any."""
        if entry.idle and entry.idle.until_ms is not None:
            sweep_estimate_s = entry.due_s
            self._schedule_paced(entry, (entry.idle.until_ms - expiry_time_ms(self._clock)) / 1000)
            entry.due_s = min(entry.due_s, sweep_estimate_s)

    def _activate(self, entry: TaskEntry, delay_s: float) -> None:
        self._end_idle(entry)
        if entry.ticket >= 0:
            delay_s = min(delay_s, entry.due_s - self._clock.monotonic_s())
        self._schedule_paced(entry, delay_s)

    def _end_idle(self, entry: TaskEntry) -> None:
        if entry.idle:
            entry.idle, entry.active_s = None, self._clock.monotonic_s()
            self._active[entry.key] = self._idle.pop(entry.key)

    def _schedule_paced(self, entry: TaskEntry, delay_s: float) -> None:
        """Schedules a run that is at least one interval after the last one."""
        earliest_s = entry.ended_s + self._settings.interval_s - self._clock.monotonic_s()
        self._schedule(entry, max(0.0, delay_s, earliest_s))

    def _schedule(self, entry: TaskEntry, delay_s: float) -> None:
        """Queues a task to run after `delay_s`, which makes any earlier item of the task stale."""
        entry.due_s = self._clock.monotonic_s() + delay_s
        entry.ticket = next(self._tickets)
        heapq.heappush(self._heap, (entry.due_s, entry.ticket, entry))
        if len(self._heap) > 2 * len(self._entries) + _MAX_STALE_ENTRIES:
            # A stale item would otherwise stay until its due time, which may be years away.
            self._heap = [
                (at_s, ticket, task) for at_s, ticket, task in self._heap if task.ticket == ticket
            ]
            heapq.heapify(self._heap)
        self._wake.set()

    def _drop(self, entry: TaskEntry) -> None:
        """Forgets a task, and fails the callers that still wait for a run of it."""
        entry.ticket = _NOT_QUEUED
        if self._entries.pop(entry.key, None) is not None:
            del (self._idle if entry.idle else self._active)[entry.key]
            tip = entry.key.topic_id_partition
            self._of_partition[tip].discard(entry.key)
            if not self._of_partition[tip]:
                del self._of_partition[tip]
        for waiter in entry.waiting_for_turn + entry.waiters:
            if not waiter.done():
                waiter.set_exception(errors.no_such_task(entry.key))
