"""Reconciles local logs with the cluster metadata and tracks partition leadership."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import structlog
from aquifer_core.cluster_metadata.gaps import Gap, offsets_text
from aquifer_core.cluster_metadata.read_replica import is_replica_topic
from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo, TopicInfo
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.config.conversion import is_sealed
from aquifer_core.config.linked import is_being_copied
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import NotLeaderError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.process.supervised import SupervisedLoop
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.metadata_link import BrokerLease
from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.config.topic_config import effective_log_config
from aquifer_broker.hosting import metrics
from aquifer_broker.hosting.awaited_logs import AwaitedLog, AwaitedLogs
from aquifer_broker.hosting.coordinated import CoordinatedPartition
from aquifer_broker.hosting.linked import LinkedPartition
from aquifer_broker.hosting.partition import Partition, PartitionContext, Role, SubmitIsr
from aquifer_broker.hosting.read_only import ReadOnlyPartition
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.hosting.tail_readers import TailReaders
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.presence import DELETED, LIVE, Presence, Slot, presence_of
from aquifer_broker.log.tail.remote_only import RemoteOnlyLog

logger = structlog.get_logger(__name__)

_RETRY_S: Final = 1.0
_INTERVAL_S: Final = 60.0
_HIDDEN_WAIT_S: Final = 10.0
"""The longest time for which hidden topics give way to others."""
_PARTITIONS_PER_STEP: Final = 32
_CONCURRENT_LOGS: Final = 16
"""Opening a log mostly waits for fsync, and concurrent calls share journal commits."""

_Topic = tuple[Presence, KafkaUuid]

CatchUp = Callable[[Collection[TopicIdPartition]], Awaitable[Collection[TopicIdPartition]]]
"""Waits until followed logs have all that the journal had at the call; returns the partitions that do not."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LeadershipListener:
    """Receives leadership changes; must not block."""

    on_hosted: Callable[[Partition], None]
    """The partition is new, has another leader, or its topic's configuration may have changed."""
    on_stopped: Callable[[TopicIdPartition, bool], None]
    """The partition has left this broker. The flag says whether the topic is gone for good."""


class HostedPartitions:
    """Follows a `ClusterView`; `loop`, entered by the owner, applies changes in order and retries
    what fails.

    A recovering leader stays inactive until its log has been checked, `ReplicaReporter` has
    reported where it resumes, and the view shows the recovery as complete.

    A log that the cluster has recorded here and that this broker lacks is neither begun nor opened.
    `ReplicaReporter` reports it as missing, and the cluster drops the record once the replica can
    be refilled or is given up.

    A hidden topic is replicated and tiered like any other, and nothing in it expires. Only `find`,
    `hosted_leader` and the listings have it.

    Attributes:
        awaited: Logs that are not hosted yet because remote storage may have records that they
            lost.
        catch_up_followed: Set if this broker can reach batch coordinators, or is a read replica's.
        catch_up_linked: The same for the partitions that a link copies.
    """

    def __init__(
        self,
        *,
        node_id: int,
        view: ClusterView,
        logs: LogManager,
        defaults: LogConfig,
        remote_storage: bool = False,
        submit_isr: SubmitIsr = lambda _change, _on_result: None,
        max_lag_s: float = 30.0,
    ) -> None:
        """Follows `view` from now on; `start` opens the logs.

        Args:
            remote_storage: Whether the logs in `awaited` are compared with remote storage; without, none is held back.
            submit_isr: Sends ISR changes; needed once a partition has several replicas.
            max_lag_s: `replica.lag.time.max.ms`.
        """
        self.awaited = AwaitedLogs()
        self.catch_up_followed: CatchUp | None = None
        self.catch_up_linked: CatchUp | None = None
        self.readers = TailReaders()
        self._remote_storage = remote_storage
        self._node_id = node_id
        self._view = view
        self._logs = logs
        self._defaults = defaults
        self._hosted: dict[tuple[Slot, int], Partition] = {}
        self._tended: dict[tuple[Slot, int], Partition] = {}
        # What each active partition was last brought in line with.
        self._applied: dict[TopicIdPartition, tuple[PartitionInfo, LogConfig]] = {}
        # By topic, the partitions to apply; None for all.
        self._dirty: dict[_Topic, set[int] | None] = {}
        # Followed logs to open although their home is elsewhere.
        self._demanded: set[TopicIdPartition] = set()
        # Topics as they were before they left their slots.
        self._deleted: list[TopicInfo] = []
        self._listeners: list[LeadershipListener] = []
        self._role_listeners: list[Callable[[Partition], None]] = []
        self._checked_listeners: list[Callable[[], None]] = []
        self._broker_epoch = view.broker_epoch
        self.lease: BrokerLease | None = None
        self._context = PartitionContext(
            node_id=node_id,
            max_lag_s=max_lag_s,
            now_s=asyncio.get_running_loop().time,
            live_epoch=self._live_epoch,
            submit_isr=submit_isr,
            on_role_changed=self._role_changed,
            on_isr_changed=metrics.isr_changed,
            is_withdrawing=lambda: self.lease is not None and self.lease.is_withdrawing,
        )
        self._settled = asyncio.Event()
        self._known_at_start: frozenset[TopicIdPartition] = frozenset()
        self.loop = SupervisedLoop(
            "hosted partitions", self._apply, interval_s=_INTERVAL_S, backoff_max_s=_RETRY_S
        )
        view.on_change(self._changed)
        logs.on_given_up(self._given_up)

    def add_listener(self, listener: LeadershipListener) -> None:
        """Notify the listener of the hosted partitions and of every later change."""
        self._listeners.append(listener)
        for hosted in self._hosted.values():
            listener.on_hosted(hosted)

    def on_role_changed(self, listener: Callable[[Partition], None]) -> None:
        """Calls the listener in the same step as a partition starts or stops leading or following."""
        self._role_listeners.append(listener)

    def on_checked(self, listener: Callable[[], None]) -> None:
        """Calls the listener when a recovering leader knows where its log resumes; it must not block."""
        self._checked_listeners.append(listener)

    def hosted(self) -> Collection[Partition]:
        """All partitions with a replica or a followed log on this broker."""
        return tuple(self._hosted.values())

    def tended(self) -> Collection[Partition]:
        """Those of `hosted` that periodic work may concern, which those of deleted classic topics do not."""
        return tuple(self._tended.values())

    def _add[P: Partition](self, hosted: P) -> P:
        key = _key_of(hosted.topic_id_partition, hosted.log.config)
        self._hosted[key] = hosted
        if hosted.log.config.presence.has_clients or hosted.log.tiering_enabled:
            self._tended[key] = hosted
        return hosted

    def replicas(self) -> list[Replica]:
        """The hosted partitions that have a log on disk."""
        return [hosted for hosted in self._hosted.values() if isinstance(hosted, Replica)]

    def get(self, topic: str, partition: int) -> Partition | None:
        """A partition with a replica or a followed log here."""
        return self._hosted.get((topic, partition))

    def find(self, topic_id_partition: TopicIdPartition) -> Partition | None:
        """The partition with exactly this topic id, hidden or not."""
        tip, get = topic_id_partition, self._hosted.get
        hosted = get((tip.topic_id, tip.partition)) or get((tip.topic, tip.partition))
        return hosted if hosted and hosted.topic_id_partition == topic_id_partition else None

    def hosted_leader(
        self, topic_id: KafkaUuid, partition: int, expected_epoch: int = -1
    ) -> Replica | ErrorCode:
        """As `leader_by_id`, but a hidden partition will do as well."""
        hosted = self._hosted.get((topic_id, partition))
        if isinstance(hosted, Replica) and hosted.is_leader:
            return _in_epoch(hosted, expected_epoch)
        return self.leader_by_id(topic_id, partition, expected_epoch)

    def leader(self, topic: str, partition: int, expected_epoch: int = -1) -> Replica | ErrorCode:
        """The replica if this broker leads it (in the epoch the client expects, -1: any),
        otherwise an error code.
        """
        hosted = self._hosted.get((topic, partition))
        if not isinstance(hosted, Replica) or not hosted.is_leader:
            return self._why_not(topic, partition)
        return _in_epoch(hosted, expected_epoch)

    def leader_by_id(
        self, topic_id: KafkaUuid, partition: int, expected_epoch: int = -1
    ) -> Replica | ErrorCode:
        """As `leader`, by topic id."""
        topic = self._view.topic_by_id(topic_id)
        if topic is None:
            return ErrorCode.unknown_topic_id
        return self.leader(topic.name, partition, expected_epoch)

    def leader_or_home(self, topic_id: KafkaUuid, partition: int) -> Partition | ErrorCode:
        """As `leader_by_id`, but the home of a coordinated partition will do as well."""
        topic = self._view.topic_by_id(topic_id)
        hosted = topic and self._hosted.get((topic.name, partition))
        return hosted if hosted and hosted.is_leader else self.leader_by_id(topic_id, partition)

    def serving(
        self, topic: str, partition: int, expected_epoch: int = -1
    ) -> Partition | ErrorCode:
        """As `leader`, but any followed log of a coordinated partition will do as well."""
        hosted = self._hosted.get((topic, partition))
        if hosted is None or not (hosted.is_leader or hosted.role is Role.READER):
            return self._why_not(topic, partition)
        hosted.was_read = True
        return _in_epoch(hosted, expected_epoch)

    def readable(
        self, topic: str, partition: int, expected_epoch: int = -1
    ) -> Partition | ErrorCode:
        """As `serving`, but an in-sync follower will do as well (KIP-392)."""
        hosted = self._hosted.get((topic, partition))
        if hosted is not None and hosted.is_in_sync_follower:
            return _in_epoch(hosted, expected_epoch)
        return self.serving(topic, partition, expected_epoch)

    async def catch_up(self, topics: Iterable[tuple[str, Iterable[int]]]) -> set[tuple[str, int]]:
        """Gives the coordinated partitions among these a followed log with all that was acknowledged before the call.

        Returns:
            Those for which that failed.
        """
        if self.catch_up_followed is None:
            return set()
        wanted: set[TopicIdPartition] = set()
        linked: set[TopicIdPartition] = set()
        for name, numbers in topics:
            topic = self._view.topic(name)
            if topic is not None and not kind_of(topic.configs).is_replicated:
                named = [topic.id_of(number) for number in set(numbers) if topic.partition(number)]
                (linked if is_being_copied(topic.configs) else wanted).update(named)
                if is_coordinated(topic.configs):
                    for partition in named:
                        self._demand(partition)
        behind = await self.catch_up_followed(wanted) if wanted else ()
        if linked:
            catch_up = self.catch_up_linked
            behind = [*behind, *(await catch_up(linked) if catch_up else linked)]
        return {(partition.topic, partition.partition) for partition in behind}

    async def start(self) -> None:
        """Opens the logs that the view assigns to this broker and puts all others aside."""
        topics = self._view.hosted_topics()
        named = {topic.topic_id for topic in topics if presence_of(topic).owns_name}
        directories = {
            topic.id_of(info.partition): info.directories.get(self._node_id, "")
            for topic in topics
            if kind_of(topic.configs).is_replicated
            for info in topic.partitions
            if self._node_id in info.replicas
        }
        self._known_at_start = frozenset(directories)
        await self._logs.put_aside_outdated(directories)
        known = (partition for partition in self._known_at_start if partition.topic_id in named)
        await self._logs.delete_strays(known, named, {topic.topic_id for topic in topics} - named)
        self._mark_all()
        await self._apply()

    def update_defaults(self, defaults: LogConfig) -> None:
        """Applies new topic config defaults."""
        self._defaults = defaults
        self._mark_all()
        self.loop.wake()

    async def wait_settled(self, timeout_s: float) -> bool:
        """Waits until the current view is applied, pending remote checks were attempted and checked
        logs lead; False on timeout.
        """
        try:
            async with asyncio.timeout(timeout_s):
                await self._settled.wait()
                while await self.awaited.wait_asked() or self._has_unreported_recovery():
                    await self._view.wait_until(
                        lambda: not self._has_unreported_recovery(), timeout_s
                    )
                    await self._settled.wait()
        except TimeoutError:
            return False
        return True

    async def confirm(self, awaited: AwaitedLog) -> None:
        """Starts hosting a held-back log after its remote check. Idempotent.

        Raises:
            LogStorageError: Its log dir failed.
        """
        await awaited.log.confirm_records()
        if awaited.is_leader:
            awaited.log.checked_epoch = awaited.leader_epoch
        tip = awaited.topic_id_partition
        if tip in self.awaited:
            self._settled.clear()
            self.awaited.discard(tip)
            self._applied.pop(tip, None)
            self._dirty[awaited.log.config.presence, tip.topic_id] = None
            self.loop.wake()

    def host_read_only(self, log: RemoteOnlyLog) -> ReadOnlyPartition | None:
        """Adds an inactive partition of a read replica, until `discard_followed`; None if its topic is gone."""
        if (info := self._current(log.topic_id_partition, LIVE)) is None:
            return None
        return self._add(ReadOnlyPartition(log, info, self._context))

    def reconsider(self, hosted: Partition) -> None:
        """Lets a partition whose followed log has caught up start to serve or to lead."""
        was_leader = hosted.is_leader
        self._start_if_ready(hosted)
        if hosted.is_leader != was_leader:
            for listener in self._listeners:
                listener.on_hosted(hosted)

    def discard_followed(self, hosted: Partition, *, reopen: bool) -> None:
        """Stops serving a followed log at once, and deletes it. The partition's home always gets an empty one."""
        tip = hosted.topic_id_partition
        if self.find(tip) is hosted:
            self._notify_stopped(tip, was_hosted=self._forget(tip), deleted=False)
            if reopen and hosted.log.config.presence.has_clients:
                self._demanded.add(tip)
            self._retry(tip, hosted.log.config.presence)

    async def write_checkpoints(self) -> None:
        """Writes the checkpoints, as needed after shortening a held-back log: a stale recovery
        point would exempt its next records from crash recovery.
        """
        await self._logs.write_checkpoints()

    def _demand(self, topic_id_partition: TopicIdPartition) -> None:
        hosted = self._hosted.get((topic_id_partition.topic, topic_id_partition.partition))
        if hosted is not None:
            hosted.was_read = True
        elif topic_id_partition not in self._demanded:
            self._demanded.add(topic_id_partition)
            self._retry(topic_id_partition, LIVE)

    def _retry(self, topic_id_partition: TopicIdPartition, presence: Presence) -> None:
        self._mark((presence, topic_id_partition.topic_id), [topic_id_partition.partition])
        self.loop.wake()

    def _mark(self, topic: _Topic, partitions: Iterable[int]) -> None:
        if (marked := self._dirty.setdefault(topic, set())) is not None:
            marked.update(partitions)

    def _mark_all(self) -> None:
        self._dirty.update({(presence_of(e), e.topic_id): None for e in self._view.hosted_topics()})

    def _given_up(self, topic_id_partition: TopicIdPartition) -> None:
        was_hosted = self._forget(topic_id_partition)
        self._notify_stopped(topic_id_partition, was_hosted=was_hosted, deleted=False)
        if self._logs.may_begin_again(topic_id_partition, is_copy=False):
            self._retry(topic_id_partition, DELETED)

    def _has_unreported_recovery(self) -> bool:
        return any(
            self._is_recovering(replica.info)
            and replica.log.checked_epoch == replica.leader_epoch
            and replica.log.is_online
            for replica in self.replicas()
        )

    def _is_recovering(self, info: PartitionInfo) -> bool:
        return info.leader_recovering and info.leader == self._node_id and self._may_act(info)

    def _why_not(self, topic: str, partition: int) -> ErrorCode:
        known = self._view.topic(topic)
        if known is None or (info := known.partition(partition)) is None:
            return ErrorCode.unknown_topic_or_partition
        directory = info.directories.get(self._node_id)
        if kind_of(known.configs).is_replicated and self._logs.lacks(
            known.id_of(partition), directory
        ):
            return ErrorCode.kafka_storage_error
        try:
            self._logs.get(topic, partition)
        except LogStorageError:
            return ErrorCode.kafka_storage_error
        return ErrorCode.not_leader_or_follower

    def _changed(self, change: ClusterChange) -> None:
        self._settled.clear()
        for topic in change.vacated:
            self._deleted.append(topic)
            for info in topic.partitions:
                self._demanded.discard(topic.id_of(info.partition))
                self._forget(topic.id_of(info.partition))
        if change.defaults_changed:
            self._mark_all()
        topics, changed_partitions = list(change.hosted), change.changed_partitions
        if self._broker_epoch != self._view.broker_epoch:
            self._broker_epoch = self._view.broker_epoch
            topics, changed_partitions = self._view.hosted_topics(), {}
        # Open logs change roles at once; only work on the disk is left to the loop.
        for topic in topics:
            self._update(topic, changed_partitions.get(topic.topic_id))
        if change.brokers_changed:
            for hosted in self.hosted():
                hosted.refresh()
        self.loop.wake()

    def _update(self, topic: TopicInfo, changed: Sequence[PartitionInfo] | None) -> None:
        """Passes on the `changed` partitions of a topic, or all if anything may have changed."""
        slot = (presence := presence_of(topic)).slot(topic.topic_id, topic.name)
        if changed is None:
            self._dirty[presence, topic.topic_id] = None
        else:
            self._mark((presence, topic.topic_id), (info.partition for info in changed))
        for info in changed or topic.partitions:
            if (hosted := self._hosted.get((slot, info.partition))) is not None:
                hosted.update(info)
                self._start_if_ready(hosted)

    def _start_if_ready(self, hosted: Partition) -> None:
        info = hosted.info
        if isinstance(hosted, CoordinatedPartition):
            hosted.start(may_lead=self._may_act(info))
            return
        assert isinstance(hosted, Replica)
        # From the view, because the log gets its config later than its role.
        configs = self._configs_of(hosted.topic_id_partition)
        hosted.is_sealed = is_sealed(configs)
        # A replica of a coordinated topic is left over from the topic's conversion.
        if is_coordinated(configs) or not self._may_act(info):
            hosted.stop()
        elif not (
            self._is_recovering(info)
            or self._must_await_remote(hosted.log, info)
            or hosted.log.is_restructuring
        ):
            hosted.start()

    def _may_act(self, info: PartitionInfo) -> bool:
        """Whether this process may take its role.

        Until the view has its registration, the roles are those of the previous process, whose log
        may be lost.
        """
        if self._view.is_replaced:
            return False
        is_registered = self._view.broker_epoch >= 0
        is_first = len(info.replicas) == 1 and self._node_id not in self._view.brokers
        return self._node_id in info.replicas and (is_registered or is_first)

    def _must_await_remote(self, log: PartitionLog, info: PartitionInfo) -> bool:
        """Whether a log must be compared with remote storage first.

        A follower gets what it lacks from its leader instead.
        """
        follows = len(info.replicas) > 1 and info.leader not in (NO_LEADER, self._node_id)
        is_unchecked = self._is_recovering(info) and log.checked_epoch != info.leader_epoch
        may_lack_records = log.may_lack_records or (is_unchecked and log.tiering_enabled)
        return self._remote_storage and may_lack_records and not follows

    def _live_epoch(self, broker_id: int) -> int | None:
        broker = self._view.brokers.get(broker_id)
        return broker.broker_epoch if broker is not None and broker.alive else None

    def _role_changed(self, hosted: Partition) -> None:
        self._applied.pop(hosted.topic_id_partition, None)
        if hosted.role not in (Role.INACTIVE, Role.READER):
            self.awaited.discard(hosted.topic_id_partition)
            logger.info(
                "partition_hosted",
                partition=str(hosted.topic_id_partition),
                leader=hosted.info.leader,
                leader_epoch=hosted.leader_epoch,
            )
        for listener in self._role_listeners:
            listener(hosted)

    async def _apply(self) -> None:
        overdue_s = self._context.now_s() + _HIDDEN_WAIT_S
        while self._deleted or self._dirty:
            if self._deleted:
                topic = self._deleted[0]
                await _for_each((topic.id_of(e.partition) for e in topic.partitions), self._vacate)
                self._deleted.pop(0)
                # It may have returned, and its logs opened, before their removal.
                self._dirty |= dict.fromkeys((each, topic.topic_id) for each in (LIVE, DELETED))
                await asyncio.sleep(0)
                continue
            # A topic that changes while it is applied has to be applied again.
            is_overdue = self._context.now_s() >= overdue_s
            topics = (not is_overdue and self._urgent()) or list(self._dirty)
            names = {topic: self._dirty.pop(topic) for topic in topics}
            try:
                await self._apply_topics(names, may_postpone=not is_overdue)
            except BaseException:
                self._dirty |= dict.fromkeys(names)
                raise
            if is_overdue:
                overdue_s = self._context.now_s() + _HIDDEN_WAIT_S
        self._settled.set()

    async def _apply_topics(
        self, names: Mapping[_Topic, Collection[int] | None], *, may_postpone: bool
    ) -> None:
        """Applies topics. With `may_postpone`, hidden ones are left for later once there is work
        that a client may be waiting for.
        """

        def pending() -> Iterator[tuple[TopicIdPartition, LogConfig]]:
            for topic_id_partition, config in self._configured_partitions(names):
                may_wait = may_postpone and not config.presence.has_clients
                if may_wait and (self._deleted or self._urgent()):
                    self._dirty |= dict.fromkeys(names)
                    return
                yield topic_id_partition, config

        await _for_each(pending(), lambda pair: self._apply_partition(*pair))

    def _urgent(self) -> list[_Topic]:
        return [topic for topic in self._dirty if topic[0].has_clients]

    def _configured_partitions(
        self, names: Mapping[_Topic, Collection[int] | None]
    ) -> Iterator[tuple[TopicIdPartition, LogConfig]]:
        for (presence, topic_id), numbers in names.items():
            topic = self._view.hosted_topic(topic_id)
            if not topic or presence_of(topic) is not presence or is_replica_topic(topic.configs):
                continue
            if not presence.has_clients and is_being_copied(topic.configs):
                continue  # All its records are in the bucket.
            config = self._log_config(topic)
            self._logs.update_topic_config(presence.slot(topic_id, topic.name), config)
            every = (info.partition for info in topic.partitions)
            for number in every if numbers is None else sorted(numbers):
                yield topic.id_of(number), config

    def _log_config(self, topic: TopicInfo) -> LogConfig:
        config = effective_log_config(topic.configs, self._defaults, self._view.defaults)
        presence = presence_of(topic)
        return replace(
            config,
            has_trash=self._view.trash.grace_ms_of(topic.name, topic.configs) > 0,
            presence=presence,
            aquifer_expiration_paused=config.aquifer_expiration_paused or not presence.expires,
        )

    async def _apply_partition(
        self, topic_id_partition: TopicIdPartition, config: LogConfig
    ) -> None:
        # The view moves on while logs are opened, and a replica must never be deleted on a stale assignment.
        info = self._current(topic_id_partition, config.presence)
        if info is None or self._applied.get(topic_id_partition) == (info, config):
            return
        now = self._configs_of(topic_id_partition)
        if (config.is_coordinated, config.is_linked) != (is_coordinated(now), is_being_copied(now)):
            return  # It was converted or promoted meanwhile, and will be applied again.
        self._applied.pop(topic_id_partition, None)
        key = _key_of(topic_id_partition, config)
        is_offline = self._node_id in info.offline_replicas
        has_left = self._node_id not in info.replicas
        if may_begin_again := has_left or (is_offline and config.presence.has_clients):
            self._logs.accept_loss(topic_id_partition)
        has_log = isinstance(self._hosted.get(key), Replica) or topic_id_partition in self.awaited
        tail_class = LinkedPartition if config.is_linked else CoordinatedPartition
        has_other_tail = isinstance(hosted := self._hosted.get(key), CoordinatedPartition) and (
            not config.is_coordinated or type(hosted) is not tail_class
        )
        if (config.is_coordinated and has_log) or has_other_tail:
            # The topic has another kind now, and all records of this log are in the bucket.
            await self._remove(topic_id_partition)
        is_wanted = topic_id_partition in self._demanded or key in self._hosted
        has_readers = config.is_coordinated and is_wanted
        if has_left and not has_readers:
            await self._remove(topic_id_partition)
            return
        host = self._host_followed if config.is_coordinated else self._host
        try:
            # Without a leader there is nothing to copy, and an election or a move may be waiting for it.
            is_copy = info.leader != NO_LEADER
            if is_offline and self._logs.may_begin_again(topic_id_partition, is_copy=is_copy):
                await self._logs.begin_again(topic_id_partition, config)
            if await host(topic_id_partition, info, config):
                self._applied[topic_id_partition] = (info, config)
        except LogStorageError as error:
            logger.warning("partition_offline", partition=str(topic_id_partition), error=str(error))
            # The replica is offline already, so no change of the cluster will bring another attempt.
            if may_begin_again and self._logs.accept_loss(topic_id_partition):
                self._retry(topic_id_partition, config.presence)

    async def _host_followed(
        self, topic_id_partition: TopicIdPartition, info: PartitionInfo, config: LogConfig
    ) -> bool:
        """As `_host`, for a coordinated partition. It stays until `discard_followed`, wherever its home moves."""
        if (hosted := self._hosted.get(_key_of(topic_id_partition, config))) is None:
            log = await self._logs.create_tail(topic_id_partition, config)
            if (current := self._current(topic_id_partition, config.presence)) is None:
                return False
            log.losses.gaps = partial(self._gaps_of, topic_id_partition)
            kind = LinkedPartition if config.is_linked else CoordinatedPartition
            hosted = self._add(kind(log, current, self._context))
            hosted.was_read = topic_id_partition in self._demanded
            self._demanded.discard(topic_id_partition)
        self._start_if_ready(hosted)
        for listener in self._listeners:
            listener.on_hosted(hosted)
        return hosted.info == info

    async def _host(
        self, topic_id_partition: TopicIdPartition, info: PartitionInfo, config: LogConfig
    ) -> bool:
        """Opens a replica's log and gives it its role. Returns whether the partition now leads or follows."""
        if isinstance(hosted := self._hosted.get(_key_of(topic_id_partition, config)), Replica):
            return await self._give_role(hosted.log, info, config)
        await self._logs.wait_in_place(topic_id_partition)
        if self._must_not_open(topic_id_partition, info):
            self._logs.note_missing_log(topic_id_partition)
            return False
        is_new = topic_id_partition not in self._known_at_start and info.leader_epoch == 0
        log = await self._logs.open_log(topic_id_partition, config, replicated=True, is_new=is_new)
        log.losses.gaps = partial(self._gaps_of, topic_id_partition)
        return await self._give_role(log, info, config)

    async def _give_role(self, log: PartitionLog, info: PartitionInfo, config: LogConfig) -> bool:
        topic_id_partition = log.topic_id_partition
        key = _key_of(topic_id_partition, config)
        await log.wait_restructured()
        if self._current(topic_id_partition, config.presence) != info or not log.is_online:
            # It changed concurrently and will be applied again.
            return False
        hosted = self._hosted.get(key)
        if hosted is not None and hosted.is_leader:
            # A log that is leading here already is not compared with remote storage again,
            # even if its new epoch begins with a recovery.
            log.checked_epoch = info.leader_epoch
        if self._must_await_remote(log, info):
            self.awaited.add(
                AwaitedLog(
                    topic_id_partition=topic_id_partition,
                    log=log,
                    leader_epoch=info.leader_epoch,
                    is_leader=info.leader == self._node_id and self._may_act(info),
                )
            )
            return False
        self.awaited.discard(topic_id_partition)
        if hosted is None:
            hosted = self._add(Replica(log, info, self._context))
        if self._is_recovering(info):
            if not await self._skip_lost_offsets(log, info):
                return False
            log.checked_epoch = info.leader_epoch
            for on_checked in self._checked_listeners:
                on_checked()
        self._start_if_ready(hosted)
        hosted.refresh()
        for listener in self._listeners:
            listener.on_hosted(hosted)
        if hosted.is_leader:
            await log.save_leader_epochs()
        return hosted.role is not Role.INACTIVE

    def _must_not_open(self, topic_id_partition: TopicIdPartition, info: PartitionInfo) -> bool:
        """Whether opening the log could put another in the place of one that this broker had."""
        if self._logs.lacks(topic_id_partition, info.directories.get(self._node_id)):
            return True
        # The registration tells whether a log that was never reported may be on a disk that is absent now.
        is_registering = self._view.broker_epoch < 0 and self._node_id in self._view.brokers
        return is_registering and not self._logs.is_stored(topic_id_partition)

    async def _skip_lost_offsets(self, log: PartitionLog, info: PartitionInfo) -> bool:
        """Takes a recovering leader's log past the offsets of a log that was given up.

        Returns False if the partition has changed meanwhile.
        """
        if log.recovery_point >= info.min_resume_offset:
            return True

        def admit() -> None:
            if self._current(log.topic_id_partition, log.config.presence) != info:
                raise NotLeaderError(f"{log.topic_id_partition} has changed during its recovery")

        if lost := range(log.log_end_offset, info.min_resume_offset):
            log.losses.skipped, partition = lost, str(log.topic_id_partition)
            logger.warning("lost_offsets_skipped", partition=partition, offsets=offsets_text(lost))
        try:
            await log.skip_to(info.min_resume_offset, leader_epoch=info.leader_epoch, admit=admit)
            admit()
        except NotLeaderError:
            return False
        return True

    def _gaps_of(self, topic_id_partition: TopicIdPartition) -> Sequence[Gap]:
        topic = self._view.hosted_topic(topic_id_partition.topic_id)
        gaps = topic.gaps if topic else ()
        return [gap for gap in gaps if gap.partition == topic_id_partition.partition]

    def _configs_of(self, topic_id_partition: TopicIdPartition) -> Mapping[str, str]:
        topic = self._view.hosted_topic(topic_id_partition.topic_id)
        return {} if topic is None else topic.configs

    def _current(self, partition: TopicIdPartition, presence: Presence) -> PartitionInfo | None:
        topic = self._view.hosted_topic(partition.topic_id)
        if topic is None or presence_of(topic) is not presence:
            return None
        return topic.partition(partition.partition)

    async def _remove(self, topic_id_partition: TopicIdPartition) -> None:
        """Deletes the log of a partition that is no longer on this broker."""
        was_hosted = self._forget(topic_id_partition)
        # If a failed log dir comes back, the log in it is a stray.
        with suppress(LogStorageError):
            await self._logs.delete_exactly(topic_id_partition)
        self._notify_stopped(topic_id_partition, was_hosted=was_hosted, deleted=False)

    async def _vacate(self, topic_id_partition: TopicIdPartition) -> None:
        """Closes the log of a topic that is deleted, hidden or restored, and leaves it to the broker's trash."""
        was_hosted = self._forget(topic_id_partition)
        is_gone = self._view.hosted_topic(topic_id_partition.topic_id) is None
        had_log = await self._logs.set_aside(topic_id_partition, is_needed=not is_gone)
        self._notify_stopped(
            topic_id_partition, was_hosted=was_hosted or had_log, deleted=is_gone and had_log
        )

    def _notify_stopped(
        self, topic_id_partition: TopicIdPartition, *, was_hosted: bool, deleted: bool
    ) -> None:
        if was_hosted or deleted:
            for listener in self._listeners:
                listener.on_stopped(topic_id_partition, deleted)

    def _forget(self, topic_id_partition: TopicIdPartition) -> bool:
        self.awaited.discard(topic_id_partition)
        self._applied.pop(topic_id_partition, None)
        if (hosted := self.find(topic_id_partition)) is None:
            return False
        del self._hosted[key := _key_of(topic_id_partition, hosted.log.config)]
        self._tended.pop(key, None)
        hosted.close()
        return True


async def _for_each[T](items: Iterator[T], apply: Callable[[T], Awaitable[None]]) -> None:
    async def work() -> None:
        for count, item in enumerate(items, 1):
            await apply(item)
            # Most partitions are elsewhere, and nothing else would let the lease be renewed.
            if not count % _PARTITIONS_PER_STEP:
                await asyncio.sleep(0)

    await gather_all(work() for _ in range(_CONCURRENT_LOGS))


def _key_of(partition: TopicIdPartition, config: LogConfig) -> tuple[Slot, int]:
    return config.presence.slot(partition.topic_id, partition.topic), partition.partition


def _in_epoch[P: Partition](hosted: P, expected_epoch: int) -> P | ErrorCode:
    if expected_epoch in (-1, hosted.leader_epoch):
        return hosted
    if expected_epoch < hosted.leader_epoch:
        return ErrorCode.fenced_leader_epoch
    return ErrorCode.unknown_leader_epoch
