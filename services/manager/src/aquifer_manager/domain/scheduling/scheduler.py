"""Schedules the partitions' tasks in one lane per task type, so a stuck copy cannot block expiration.

A *lane* runs the tasks of one type with a limited number of slots. An *idle* task does not run at
every interval, but waits until it is *activated* by a change or by the periodic *sweep*.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final, Self

import structlog
from aquifer_core.errors import PreconditionError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.local_log import LogChange
from aquifer_core.runtime.checked_clock import expiry_time_ms

from aquifer_manager.domain.scheduling.lane import LaneSettings, TaskGate, TaskLane, TaskRunner
from aquifer_manager.domain.scheduling.tasks import (
    TaskHealth,
    TaskKey,
    TaskOutcome,
    TaskState,
    TaskType,
)

logger = structlog.get_logger(__name__)

_RESTART_PAUSE_S: Final = 1.0
_CLOCK_JUMP_MS: Final = 1000
_PAUSABLE: Final = frozenset({TaskType.COPY, TaskType.EXPIRATION, TaskType.REWRITE})


class Scheduler:
    """Runs one lane per task type while its context is open. On exit, runs in progress get the grace period to end.

    Attributes:
        gives_way: Whether a partition's copying, rewriting and expiration wait for more urgent work on it.
    """

    def __init__(
        self,
        runners: Mapping[TaskType, TaskRunner],
        settings: Mapping[TaskType, LaneSettings],
        *,
        clock: Clock,
        stop_grace_s: float = 10.0,
        lent: Mapping[TaskType, Callable[[], int]] | None = None,
        on_asked: Callable[[TopicIdPartition], None] = lambda _: None,
        gate: TaskGate | None = None,
    ) -> None:
        """Creates one lane per task type.

        Args:
            stop_grace_s: runs still in progress this long after the exit began are cancelled.
            lent: task type -> a function that returns how many slots to add to the lane's limit.
                A stalled upload lends its slot to another run in this way.
            on_asked: called with a partition whenever `set_tasks`, `due_now`, `activate` or
                `run_now` is called for its tasks.
            gate: blocks copying, rewriting and expiration of paused partitions.
        """
        self.gives_way: Callable[[TopicIdPartition], bool] = lambda _: False
        self._on_asked = on_asked
        lent = lent or {}
        self._clock = clock
        self._stop_grace_s = stop_grace_s
        self._lanes = {
            kind: TaskLane(
                kind.name.lower(),
                partial(self._run, runner),
                settings[kind],
                clock=clock,
                gate=gate if kind in _PAUSABLE else None,
                lent=lent.get(kind, lambda: 0),
                gives_way=partial(self._gives_way, kind),
            )
            for kind, runner in runners.items()
        }
        self._runs: list[asyncio.Task[None]] = []
        # Wall-clock time minus monotonic time. `sweep` detects a clock jump by a change in it.
        self._clock_offset_ms = self._wall_offset_ms()

    async def __aenter__(self) -> Self:
        self._runs = [
            asyncio.create_task(self._keep_running(lane), name=f"lane {lane.name}")
            for lane in self._lanes.values()
        ]
        return self

    async def __aexit__(self, *_: object) -> None:
        """Stops the lanes, and cancels the runs that have not ended within the grace period."""
        for lane in self._lanes.values():
            lane.stop()
        try:
            await asyncio.wait(self._runs, timeout=self._stop_grace_s)
        finally:
            for run in self._runs:
                run.cancel()
            await asyncio.wait(self._runs)

    def set_tasks(self, tip: TopicIdPartition, keys: set[TaskKey]) -> None:
        """Replaces a partition's tasks, except its deletion task. New tasks are due now."""
        self._on_asked(tip)
        for kind, lane in self._lanes.items():
            if kind is TaskType.PARTITION_DELETION:
                continue
            wanted = {key for key in keys if key.type is kind}
            for key in lane.keys_of(tip) - wanted:
                lane.discard(key)
            for key in wanted:
                lane.add(key)

    def add(self, key: TaskKey) -> None:
        """Adds a task that is due now, unless it exists."""
        self._lanes[key.type].add(key)

    def due_now(self, keys: Iterable[TaskKey]) -> None:
        """Makes tasks due; unknown ones are ignored."""
        for key in keys:
            self._on_asked(key.topic_id_partition)
            if key.type in self._lanes:
                self._lanes[key.type].due_now(key)

    def activate(self, keys: Iterable[TaskKey], change: LogChange | None = None) -> None:
        """Schedules idle tasks to run within their interval.

        If `change` is given, only the tasks that may have work after that change are scheduled.
        """
        for key in keys:
            self._on_asked(key.topic_id_partition)
            if key.type in self._lanes:
                self._lanes[key.type].activate(key, change)

    def activate_partition(self, tip: TopicIdPartition, *, but: TaskKey | None = None) -> None:
        """Schedules all idle tasks of a partition, except `but`, to run within their interval."""
        self.activate(
            key for lane in self._lanes.values() for key in lane.keys_of(tip) if key != but
        )

    async def sweep(self) -> None:
        """Activates the tasks that have been idle longest in each lane. Call it once per task interval.

        If the wall clock has jumped against the monotonic one, the timers of idle tasks are
        recomputed too.
        """
        offset_ms = self._wall_offset_ms()
        has_jumped = abs(offset_ms - self._clock_offset_ms) > _CLOCK_JUMP_MS
        if has_jumped:
            self._clock_offset_ms = offset_ms
        for lane in self._lanes.values():
            if has_jumped:
                lane.reset_timers()
            lane.sweep()

    async def run_now(self, key: TaskKey) -> TaskOutcome:
        """Runs a task now, paused or not, and returns its result.

        Raises:
            RemoteResourceNotFoundError: the partition has no such task here.
            Exception: the run failed.
        """
        lane = self._lanes.get(key.type)
        if lane is None:
            raise PreconditionError(f"{key.type.name} is not scheduled")
        self._on_asked(key.topic_id_partition)
        return await lane.run_now(key)

    def due_within(self, horizon_s: float, max_tasks: int) -> list[TaskKey]:
        """For each task type, a bounded list of the earliest tasks due within the given time."""
        return [
            key for lane in self._lanes.values() for key in lane.due_within(horizon_s, max_tasks)
        ]

    def has_room(self, kind: TaskType) -> bool:
        """Whether a task type has a free slot and no waiting task."""
        return self._lanes[kind].has_room()

    def wake(self, kind: TaskType) -> None:
        """Recheck whether a run of this type can start."""
        self._lanes[kind].wake()

    def states(self, keys: Iterable[TaskKey]) -> list[TaskState]:
        """States of those tasks that exist."""
        states = (self._lanes[key.type].state(key) for key in keys if key.type in self._lanes)
        return [state for state in states if state is not None]

    def all_states(self) -> list[TaskState]:
        return [state for lane in self._lanes.values() for state in lane.states()]

    def health(self) -> dict[TaskType, TaskHealth]:
        """Summarizes each task type that has tasks. Other threads may call it."""
        return {kind: lane.health() for kind, lane in self._lanes.items() if len(lane)}

    def failing_partitions(self) -> set[TopicIdPartition]:
        return {key.topic_id_partition for lane in self._lanes.values() for key in lane.failing()}

    def resumed(self, partitions: Iterable[TopicIdPartition]) -> None:
        """Triggers the tasks that became due while their partitions were paused."""
        self.due_now(TaskKey(tip, kind) for tip in partitions for kind in _PAUSABLE)

    def _gives_way(self, kind: TaskType, tip: TopicIdPartition) -> bool:
        return kind in _PAUSABLE and self.gives_way(tip)

    def _wall_offset_ms(self) -> int:
        return expiry_time_ms(self._clock) - round(self._clock.monotonic_s() * 1000)

    async def _run(self, runner: TaskRunner, key: TaskKey) -> TaskOutcome:
        """Runs a task. If the run may have changed remote segments, activates the other tasks.

        Such a change can give work to the partition's idle tasks. A run that reported an action or
        failed may have made a change. A follower task never changes remote segments.
        """
        may_have_changed = True
        try:
            outcome = await runner(key)
            may_have_changed = bool(outcome.actions)
            return outcome
        finally:
            if may_have_changed and key.type is not TaskType.FOLLOWER:
                self.activate_partition(key.topic_id_partition, but=key)

    async def _keep_running(self, lane: TaskLane) -> None:
        """Runs a lane until it is stopped, and restarts it after a pause whenever it fails."""
        while True:
            try:
                await lane.run()
            except Exception as error:
                logger.error("lane_failed", lane=lane.name, exc_info=error)
                await self._clock.sleep(_RESTART_PAUSE_S)
            else:
                return
