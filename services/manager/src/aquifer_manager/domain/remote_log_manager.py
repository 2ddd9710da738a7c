"""Turns broker announcements and operator requests into registrations and tasks."""

import asyncio
from collections.abc import AsyncGenerator, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import structlog
from aquifer_core.capabilities.task_pauses import PauseTarget
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.remote_log.partition_role import PartitionRole, TopicConfig

from aquifer_manager.domain.copy.leader_repairs import LeaderRepairs
from aquifer_manager.domain.copy.rate_limits import CopyRateLimits
from aquifer_manager.domain.explain.explainer import Explainer
from aquifer_manager.domain.explain.reasons import Explanation
from aquifer_manager.domain.partitions.assignment import RegisteredPartition
from aquifer_manager.domain.partitions.log_observer import LogObserver
from aquifer_manager.domain.partitions.new_leaders import NewLeaders
from aquifer_manager.domain.partitions.raised_starts import RaisedStarts
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.partitions.view import CopyLag, PartitionView, lag_of, view_of
from aquifer_manager.domain.ports import BrokerConnections
from aquifer_manager.domain.retention.expiration_task import ExpirationTask
from aquifer_manager.domain.retention.partition_deletions import PartitionDeletions
from aquifer_manager.domain.scheduling.pauses import PausedTasks
from aquifer_manager.domain.scheduling.scheduler import Scheduler
from aquifer_manager.domain.scheduling.tasks import (
    TaskHealth,
    TaskKey,
    TaskOutcome,
    TaskState,
    TaskType,
)
from aquifer_manager.domain.scrub.task import ScrubTask

logger = structlog.get_logger(__name__)

_WATCH_INTERVAL_S: Final = 1.0
_VIEWS_AT_A_TIME: Final = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagerParts:
    """Components of a manager."""

    registry: Registry
    scheduler: Scheduler
    brokers: BrokerConnections
    deletions: PartitionDeletions
    expiration: ExpirationTask
    new_leaders: NewLeaders
    copy_limits: CopyRateLimits
    scrub: ScrubTask
    repairs: LeaderRepairs
    observer: LogObserver
    raised_starts: RaisedStarts
    explainer: Explainer
    pauses: PausedTasks
    clock: Clock


class RemoteLogManager:
    """Handles brokers' announcements and operators' requests.

    An announcement only registers and schedules, and never waits for storage.

    Only the deletion of partitions waits for metadata, since it would be lost otherwise.
    """

    def __init__(self, parts: ManagerParts) -> None:
        self._registry = parts.registry
        self._scheduler = parts.scheduler
        self._brokers = parts.brokers
        self._deletions = parts.deletions
        self._expiration = parts.expiration
        self._copy_limits = parts.copy_limits
        self._scrub = parts.scrub
        self.repairs = parts.repairs
        self.repairs.on_changed = self._scheduler.activate_partition
        self._observer = parts.observer
        self._new_leaders = parts.new_leaders
        self._raised_starts = parts.raised_starts
        self._explainer = parts.explainer
        self._pauses = parts.pauses
        self._pauses.watch(self._resumed)
        self._clock = parts.clock

    def register_broker(self, broker_id: int, incarnation: str, address: str) -> int:
        """Registers a broker; idempotent for one incarnation. Returns the length of its lease in ms."""
        self._reschedule(self._registry.register(broker_id, incarnation, address))
        logger.info("broker_registered", broker_id=broker_id, address=address)
        return self._registry.lease_ms

    def heartbeat(
        self, broker_id: int, incarnation: str, rolled: Sequence[TopicIdPartition]
    ) -> int:
        """Renews a lease and returns its length in ms. Partitions with rolled segments become due for copying.

        Raises:
            RemoteResourceNotFoundError: not registered here (BROKER_NOT_FOUND).
        """
        self._registry.keep(broker_id, incarnation)
        self._scheduler.due_now(TaskKey(tip, TaskType.COPY) for tip in rolled)
        return self._registry.lease_ms

    def limit_copies(self, broker_id: int, bytes_per_second: int | None) -> None:
        """Sets a broker's copy rate limit (None: no limit), also for copies that are waiting. Idempotent."""
        waiting = self._copy_limits.set_broker_rate(broker_id, bytes_per_second)
        self._scheduler.due_now(key for key in waiting if key.type is TaskType.COPY)

    def on_leadership_change(
        self,
        broker_id: int,
        incarnation: str,
        leaders: Sequence[PartitionRole],
        followers: Sequence[PartitionRole],
    ) -> None:
        """Registers what a broker leads and follows now. Idempotent.

        Raises:
            RemoteResourceNotFoundError: not registered here (BROKER_NOT_FOUND).
            InvalidRequestError: see `Registry.check_room`.
        """
        self._registry.broker(broker_id, incarnation)  # It raises unless the broker is registered.
        self._registry.check_room({role.topic_id_partition for role in (*leaders, *followers)})
        changed = self._registry.follow(broker_id, followers)
        newly_led = self._registry.lead(broker_id, leaders)
        changed |= newly_led
        self._reschedule(changed)
        # Iterating over `changed` gives the order in which the tasks were just scheduled.
        self._new_leaders.add(broker_id, (tip for tip in changed if tip in newly_led))
        self._observer.add(newly_led)
        # Reset the backoff left by a previous or fenced leader.
        self._scheduler.due_now(
            TaskKey(tip, kind) for tip in newly_led for kind in (TaskType.COPY, TaskType.EXPIRATION)
        )
        logger.info(
            "leadership_announced",
            broker_id=broker_id,
            leaders=len(leaders),
            followers=len(followers),
            taken=len(changed),
        )

    def on_topic_config_change(self, configs: Mapping[KafkaUuid, TopicConfig]) -> None:
        """Applies topic configs and triggers their expiration tasks. Idempotent."""
        for topic_id, config in configs.items():
            changed = self._registry.reconfigure(topic_id, config)
            self._reschedule(changed)
            self._scheduler.due_now(TaskKey(tip, TaskType.EXPIRATION) for tip in changed)

    async def stop_partitions(
        self, broker_id: int, partitions: Sequence[TopicIdPartition], *, delete_remote: bool
    ) -> None:
        """Stop the partitions' tasks; a copy in flight completes first.

        Deletion continues in the background. Idempotent.

        Raises:
            RemoteStorageUnavailableError: the deletion could not be recorded in metadata; the tasks
                are stopped anyway.
        """
        partitions = list(dict.fromkeys(partitions))
        self._reschedule(self._registry.stop(broker_id, partitions))
        if delete_remote:
            await self._deletions.begin(broker_id, partitions)
        logger.info(
            "partitions_stopped",
            broker_id=broker_id,
            partitions=len(partitions),
            delete_remote=delete_remote,
        )

    def delete_records(
        self, tip: TopicIdPartition, leader_epoch: int = -1, log_start_offset: int = 0
    ) -> None:
        """Handles a leader's DeleteRecords: queues its new log start for metadata, and triggers expiration.

        The log start is ignored unless `leader_epoch` is the registered leader's. Both steps run in
        the background.
        """
        leader = self._registry.observed_leader(tip)
        if log_start_offset > 0 and leader is not None and leader.leader_epoch == leader_epoch:
            self._raised_starts.add(tip, leader_epoch, log_start_offset)
        self._scheduler.due_now([TaskKey(tip, TaskType.EXPIRATION)])

    async def scrub(
        self,
        tip: TopicIdPartition,
        *,
        deep: bool = True,
        heal: bool = False,
        discard_lost: bool = False,
        gaps: Sequence[range] = (),
    ) -> TaskOutcome:
        """Compares a partition's metadata with its stored objects, even if the partition is deleted.

        `ScrubTask.run` describes the options. After a repair, the partition's idle tasks are woken.
        """
        key = TaskKey(tip, TaskType.SCRUB)
        try:
            return await self._scrub.run(
                key, deep=deep, heal=heal, discard_lost=discard_lost, gaps=gaps
            )
        finally:
            if heal or discard_lost:
                self._scheduler.activate_partition(tip)

    async def run_task(
        self, tip: TopicIdPartition, kind: TaskType, *, dry_run: bool
    ) -> TaskOutcome:
        """Runs a partition's task now and returns its actions.

        Raises:
            RemoteResourceNotFoundError: not registered here, or without such a task (PARTITION_NOT_FOUND).
            InvalidRequestError: a dry run of a task other than expiration.
            AquiferError: the run failed.
        """
        # Any request, of whatever kind, makes the rewrite task check the partition again.
        self._registry.require(tip).work.rewrite_wait = None
        self._scheduler.activate([TaskKey(tip, TaskType.REWRITE)])
        if dry_run and kind is not TaskType.EXPIRATION:
            raise InvalidRequestError("only expiration and scrub support a dry run")
        if dry_run:
            return await self._expiration.dry_run(TaskKey(tip, kind))
        keys = [key for key in self._registry.tasks(tip) if key.type is kind]
        # There are several keys only for followers, each of which has its own task. A task that the
        # registry does not list, such as a partition's deletion, may still be in the scheduler.
        keys = sorted(keys) or [TaskKey(tip, kind)]
        outcomes = [await self._scheduler.run_now(key) for key in keys]
        return TaskOutcome(
            actions=tuple(action for outcome in outcomes for action in outcome.actions),
            more_work=any(outcome.more_work for outcome in outcomes),
        )

    async def pause_tasks(
        self, targets: Collection[PauseTarget], *, paused_by: str = "", reason: str = ""
    ) -> bool:
        """Pauses copying, rewriting and expiration; idempotent. See `PausedTasks.pause`."""
        return await self._pauses.pause(targets, paused_by=paused_by, reason=reason)

    async def resume_tasks(self, targets: Collection[PauseTarget]) -> bool:
        """Ends a pause; idempotent. See `PausedTasks.resume`."""
        return await self._pauses.resume(targets)

    async def describe_partition(self, tip: TopicIdPartition) -> PartitionView:
        """State of a partition, with a fresh log description if the broker responds.

        Raises:
            RemoteResourceNotFoundError: not registered here (PARTITION_NOT_FOUND).
        """
        partition = self._registry.require(tip)
        await self._observer.observe_one(tip)
        return self._view(partition)

    async def current_logs(self, partitions: Sequence[TopicIdPartition]) -> list[LogDescription]:
        """Describes the leaders' logs as they are now, except those of brokers that do not respond soon."""
        return await self._observer.current_logs(partitions)

    async def explain(
        self,
        tip: TopicIdPartition,
        *,
        offset: int | None = None,
        segment_id: KafkaUuid | None = None,
    ) -> list[Explanation]:
        """Explains why a segment, an offset or the most overdue data is local, not deleted or unreadable.

        Raises:
            RemoteResourceNotFoundError: metadata does not have the segment (SEGMENT_NOT_FOUND).
            InvalidRequestError: an offset and a segment were given.
        """
        if offset is not None and segment_id is not None:
            raise InvalidRequestError("specify an offset or a segment, not both")
        if segment_id is not None:
            return await self._explainer.explain_segment(tip, segment_id)
        if offset is not None:
            return await self._explainer.explain_offset(tip, offset)
        return await self._explainer.explain_partition(tip)

    def list_partitions(self, topic: str = "") -> Iterator[PartitionView]:
        """Lazily yields the last observed state of all partitions, or of one topic's."""
        return map(self._view, self._registry.partitions(topic))

    def list_briefly(self, topic: str) -> tuple[list[RegisteredPartition], Iterator[PartitionView]]:
        """Returns the healthy partitions, and an iterator over the full views of the others.

        A partition is healthy if it has no pause, no copy lag and no failing task. An empty `topic`
        means all topics.
        """
        failing, now_ms = self._scheduler.failing_partitions(), self._clock.now_ms()
        up_to_date, others = [], []
        for partition in self._registry.partitions(topic):
            tip = partition.topic_id_partition
            if tip in failing or self._pauses.is_paused(tip) or lag_of(partition, now_ms).segments:
                others.append(partition)
            else:
                up_to_date.append(partition)
        return up_to_date, map(self._view, others)

    def lag_by_topic(self) -> dict[str, CopyLag]:
        """Total lag of the leader partitions per topic, with the maximum age."""
        return self._observer.lag_by_topic()

    def task_states(self) -> list[TaskState]:
        return self._scheduler.all_states()

    def task_health(self) -> dict[TaskType, TaskHealth]:
        """See `Scheduler.health`."""
        return self._scheduler.health()

    async def watch_partitions(self, topic: str = "") -> AsyncGenerator[list[PartitionView]]:
        """Yield all partitions (or one topic's), then each state change. Elapsed time alone is not a change."""
        seen: dict[TopicIdPartition, PartitionView] = {}
        while True:
            changed = []
            # Forget the partitions that have been removed.
            seen = {tip: view for tip, view in seen.items() if self._registry.get(tip)}
            for number, view in enumerate(self.list_partitions(topic), 1):
                if number % _VIEWS_AT_A_TIME == 0:
                    await asyncio.sleep(0)  # yield to other tasks
                known = seen.get(view.topic_id_partition)
                if known is None or known.timeless() != view.timeless():
                    changed.append(view)
                    seen[view.topic_id_partition] = view
            if changed:
                yield changed
            await self._clock.sleep(_WATCH_INTERVAL_S)

    async def expire_leases(self) -> None:
        """Removes brokers with expired leases and closes unused connections."""
        gone, changed = self._registry.expire()
        self._reschedule(changed)
        for broker in gone:
            self.limit_copies(broker.broker_id, None)
            self._new_leaders.forget(broker.broker_id)
            logger.warning("broker_lease_expired", broker_id=broker.broker_id)
        for address in self._registry.take_left_addresses():
            await self._brokers.forget(address)

    def _reschedule(self, changed: Collection[TopicIdPartition]) -> None:
        for tip in changed:
            self._scheduler.set_tasks(tip, self._registry.tasks(tip))
            self._scheduler.activate_partition(tip)

    def _resumed(self, targets: Collection[PauseTarget]) -> None:
        registered = (partition.topic_id_partition for partition in self._registry.partitions())
        named = set(targets)
        self._scheduler.resumed(tip for tip in registered if tip in named or tip.topic in named)

    def _view(self, partition: RegisteredPartition) -> PartitionView:
        tip = partition.topic_id_partition
        keys = [*sorted(partition.tasks()), TaskKey(tip, TaskType.PARTITION_DELETION)]
        return view_of(
            partition,
            self._scheduler.states(keys),
            pauses=self._pauses.of(tip),
            now_ms=self._clock.now_ms(),
        )
