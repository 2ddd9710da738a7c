"""Compares the cluster view with the hosted partitions, and opens and closes logs to match."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

import structlog
from aquifer_core.cluster_metadata.read_replica import is_replica_topic
from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.config.linked import is_being_copied
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.config.topic_config import effective_log_config
from aquifer_broker.hosting.assignments import Assignments
from aquifer_broker.hosting.backlog import Backlog, DuePartitions, TopicKey
from aquifer_broker.hosting.given_up_logs import GivenUpLogs
from aquifer_broker.hosting.host import Host
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.log_fate import LogFate, fate_of_log
from aquifer_broker.hosting.partition import LogKind
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.presence import DELETED, LIVE, Presence, presence_of

logger = structlog.get_logger(__name__)

_RETRY_S: Final = 1.0
_INTERVAL_S: Final = 60.0
_HIDDEN_WAIT_S: Final = 10.0
"""The longest time for which hidden topics give way to others."""
_PARTITIONS_PER_STEP: Final = 32
_CONCURRENT_LOGS: Final = 16
"""Opening a log mostly waits for fsync, and concurrent calls share journal commits."""


class Reconciler:
    """Keeps the hosted partitions in line with a `ClusterView`.

    A change of the view takes effect in two steps. First, without I/O, the open partitions change
    their roles, so that a former leader never waits for a disk before it stops. The changed
    partitions become *due*, which means that they are queued in the `Backlog`. Then `loop`
    *applies* each due partition: it asks `fate_of_log` whether the log stays, and has the `Host` of
    the required kind open it. A conversion or a promotion is thus the deletion of one kind of log
    and the opening of another.

    A topic's *presence* says whether it is live or hidden in the trash. A topic is hosted in a
    *slot*, which is its name while it is live and its id while it is hidden. A topic that is
    deleted, hidden or restored *vacates* its slot. Its logs go to the broker's trash before any
    partition is applied, because another topic may need their directories. Live topics are
    *urgent*, because clients may be waiting for them, so hidden topics are applied last.

    Attributes:
        loop: Applies the due partitions, and repeats work that has failed. The owner enters it.
    """

    def __init__(
        self,
        *,
        view: ClusterView,
        assignments: Assignments,
        partitions: HostedPartitions,
        backlog: Backlog,
        hosts: Mapping[LogKind, Host],
        given_up: GivenUpLogs,
        logs: LogManager,
        defaults: LogConfig,
    ) -> None:
        """Subscribes to the changes of `view`. `apply_all` opens its existing partitions."""
        self._view = view
        self._assignments = assignments
        self._partitions = partitions
        self._backlog = backlog
        self._hosts = hosts
        self._given_up = given_up
        self._logs = logs
        self._defaults = defaults
        self._broker_epoch = view.broker_epoch
        self._now_s = asyncio.get_running_loop().time
        # Topics as they were before they vacated their slots.
        self._vacated: list[TopicInfo] = []
        self.loop = SupervisedLoop(
            "hosted partitions", self._apply, interval_s=_INTERVAL_S, backoff_max_s=_RETRY_S
        )
        view.on_change(self._on_change)
        backlog.on_retry(self.loop.wake)

    async def apply_all(self) -> None:
        """Applies every partition of the view. Call it before `loop` is entered."""
        self._make_all_due()
        await self._apply()

    def update_defaults(self, defaults: LogConfig) -> None:
        """Applies new defaults of the topic configs."""
        self._defaults = defaults
        self._make_all_due()
        self.loop.wake()

    # The first step, which does no I/O.

    def _on_change(self, change: ClusterChange) -> None:
        """Updates the roles of the open partitions, and queues the rest of a change for `loop`."""
        self._backlog.settled.clear()
        for topic in change.vacated:
            self._vacated.append(topic)
            for partition in _partitions_of(topic):
                self._partitions.demand.discard(partition)
                self._partitions.close(partition)
        if change.defaults_changed:
            self._make_all_due()
        if self._broker_epoch == self._view.broker_epoch:
            for topic in change.hosted:
                self._update(topic, change.changed_partitions.get(topic.topic_id))
        else:
            # This process has gained or lost its registration, on which every role depends.
            self._broker_epoch = self._view.broker_epoch
            for topic in self._view.hosted_topics():
                self._update(topic, None)
        if change.brokers_changed:
            for hosted in self._partitions.hosted():
                hosted.refresh()
        self.loop.wake()

    def _update(self, topic: TopicInfo, changed: Sequence[PartitionInfo] | None) -> None:
        """Updates the roles of a topic's `changed` partitions, and makes those partitions due.

        If `changed` is None, all partitions of the topic count as changed.
        """
        key = _key_of(topic)
        if changed is None:
            self._backlog.add_topics([key])
        else:
            self._backlog.add_partitions(key, (info.partition for info in changed))
        slot = key.presence.slot(topic.topic_id, topic.name)
        for info in changed or topic.partitions:
            if (hosted := self._partitions.get(slot, info.partition)) is not None:
                hosted.update(info)
                self._hosts[hosted.kind].update(hosted)

    def _make_all_due(self) -> None:
        self._backlog.add_topics(map(_key_of, self._view.hosted_topics()))

    # The second step, which runs in the loop.

    async def _apply(self) -> None:
        """Empties the two queues: first the topics that have vacated their slots, then the backlog.

        Live topics are applied before hidden ones. So that hidden topics do not starve, once every
        `_HIDDEN_WAIT_S` all due topics are applied without that preference. After a failure, the
        topics in progress become due again.
        """
        hidden_deadline_s = self._now_s() + _HIDDEN_WAIT_S
        while self._vacated or not self._backlog.is_empty():
            if self._vacated:
                await self._vacate_next_topic()
                continue
            is_overdue = self._now_s() >= hidden_deadline_s
            due = self._backlog.take(urgent_first=not is_overdue)
            try:
                await self._apply_topics(due, may_postpone=not is_overdue)
            except BaseException:
                self._backlog.add_topics(due)
                raise
            if is_overdue:
                hidden_deadline_s = self._now_s() + _HIDDEN_WAIT_S
        self._backlog.settled.set()

    async def _vacate_next_topic(self) -> None:
        """Hands the logs of the first topic in `_vacated` to the broker's trash."""
        topic = self._vacated[0]
        await _for_each(_partitions_of(topic), self._vacate)
        self._vacated.pop(0)
        # The view may still have the topic, for example as a hidden or a restored one, and then
        # needs the logs that were just closed. Queueing the topic under both presences reopens
        # them.
        self._backlog.add_topics(TopicKey(presence, topic.topic_id) for presence in (LIVE, DELETED))
        await asyncio.sleep(0)

    async def _vacate(self, partition: TopicIdPartition) -> None:
        """Closes a log, and leaves it to the broker's trash."""
        was_hosted = self._partitions.close(partition)
        is_gone = self._view.hosted_topic(partition.topic_id) is None
        had_log = await self._logs.set_aside(partition, is_needed=not is_gone)
        if was_hosted or had_log:
            self._partitions.notify_stopped(partition, is_deleted=is_gone and had_log)

    async def _apply_topics(self, due: DuePartitions, *, may_postpone: bool) -> None:
        """Applies the due partitions.

        With `may_postpone`, hidden partitions give way to urgent work that arrives meanwhile. The
        call then ends early, and puts all topics of `due` back into the backlog.
        """

        def until_postponed() -> Iterator[tuple[TopicIdPartition, LogConfig]]:
            """Yields the due partitions with their configs, until a hidden one has to give way."""
            for partition, config in self._configure(due):
                is_hidden = not config.presence.has_clients
                may_wait = may_postpone and is_hidden
                if may_wait and (self._vacated or self._backlog.urgent_topics()):
                    self._backlog.add_topics(due)
                    return
                yield partition, config

        await _for_each(until_postponed(), lambda pair: self._apply_partition(*pair))

    def _configure(self, due: DuePartitions) -> Iterator[tuple[TopicIdPartition, LogConfig]]:
        """Yields each due partition with its topic's current log config.

        As a side effect, it applies that config to the topic's logs that are already open.
        """
        for (presence, topic_id), numbers in due.items():
            topic = self._view.hosted_topic(topic_id)
            if topic is None or presence_of(topic) is not presence:
                continue  # The topic was deleted, hidden or restored after it was queued.
            if is_replica_topic(topic.configs):
                continue  # A read replica's follower opens its partitions.
            if not presence.has_clients and is_being_copied(topic.configs):
                continue  # A hidden linked topic needs no log: all its records are in the bucket.
            config = self._log_config(topic)
            self._logs.update_topic_config(presence.slot(topic_id, topic.name), config)
            all_numbers = (info.partition for info in topic.partitions)
            for number in all_numbers if numbers is None else sorted(numbers):
                yield topic.id_of(number), config

    def _log_config(self, topic: TopicInfo) -> LogConfig:
        """Returns the config of a topic's logs: its configs over the defaults, and its trash state."""
        config = effective_log_config(topic.configs, self._defaults, self._view.defaults)
        presence = presence_of(topic)
        return replace(
            config,
            has_trash=self._view.trash.grace_ms_of(topic.name, topic.configs) > 0,
            presence=presence,
            aquifer_expiration_paused=config.aquifer_expiration_paused or not presence.expires,
        )

    async def _apply_partition(self, partition: TopicIdPartition, config: LogConfig) -> None:
        """Keeps, opens, replaces or deletes a partition's log, as the current view requires."""
        # A log must never be deleted on a stale view, so nothing is awaited before that decision.
        info = self._assignments.current(partition, config.presence)
        if info is None or self._backlog.is_applied(partition, info, config):
            return
        if self._has_changed_kind(partition, config):
            return  # The conversion or promotion has made the partition due again.
        self._backlog.forget_applied(partition)
        # If the broker's trash has given up this log, it may be allowed to begin again, empty.
        self._given_up.accept_loss(partition, info, config.presence)
        fate = fate_of_log(
            held=self._held_kind(partition, config.presence),
            required=LogKind.required_by(config),
            is_assigned=self._assignments.node_id in info.replicas,
            is_demanded=partition in self._partitions.demand,
        )
        # REPLACE takes both steps.
        if fate is not LogFate.KEEP:
            await self._delete(partition)
        if fate is not LogFate.DELETE:
            await self._open(partition, info, config)

    def _has_changed_kind(self, partition: TopicIdPartition, config: LogConfig) -> bool:
        """Whether the topic was converted or promoted since `config` was made."""
        configs = self._assignments.configs_of(partition)
        return LogKind.of_topic(configs) is not LogKind.required_by(config)

    def _held_kind(self, partition: TopicIdPartition, presence: Presence) -> LogKind | None:
        if partition in self._partitions.awaited:
            return LogKind.REPLICA
        hosted = self._partitions.in_slot(partition, presence)
        return None if hosted is None else hosted.kind

    async def _delete(self, partition: TopicIdPartition) -> None:
        """Stops hosting a partition, and deletes its log."""
        was_hosted = self._partitions.close(partition)
        # A log in a failed log dir cannot be deleted. If the dir comes back, the log is a stray.
        with suppress(LogStorageError):
            await self._logs.delete_exactly(partition)
        if was_hosted:
            self._partitions.notify_stopped(partition)

    async def _open(
        self, partition: TopicIdPartition, info: PartitionInfo, config: LogConfig
    ) -> None:
        """Has the right host open a partition, and records it as applied if the host succeeds.

        A storage error is logged and leaves the partition offline.
        """
        try:
            await self._given_up.begin_again_if_room(partition, info, config)
            if await self._hosts[LogKind.required_by(config)].open(partition, info, config):
                self._backlog.note_applied(partition, info, config)
        except LogStorageError as error:
            logger.warning("partition_offline", partition=str(partition), error=str(error))
            # The log manager also raises this error for a log that the trash has given up. If the
            # cluster already knows the replica as offline, no change of the view will trigger
            # another attempt. So if the log may begin again, the partition is queued here.
            if self._given_up.accept_loss(partition, info, config.presence):
                self._backlog.retry(partition, config.presence)


def _key_of(topic: TopicInfo) -> TopicKey:
    return TopicKey(presence_of(topic), topic.topic_id)


def _partitions_of(topic: TopicInfo) -> Iterator[TopicIdPartition]:
    return (topic.id_of(info.partition) for info in topic.partitions)


async def _for_each[T](items: Iterator[T], apply: Callable[[T], Awaitable[None]]) -> None:
    """Applies a function to the items, with `_CONCURRENT_LOGS` workers that share the iterator."""

    async def work() -> None:
        for count, item in enumerate(items, 1):
            await apply(item)
            # Most partitions are on other brokers, and `apply` never suspends for those. Yielding
            # to the event loop lets the broker renew its lease.
            if not count % _PARTITIONS_PER_STEP:
                await asyncio.sleep(0)

    await gather_all(work() for _ in range(_CONCURRENT_LOGS))
