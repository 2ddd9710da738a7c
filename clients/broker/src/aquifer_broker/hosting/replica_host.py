"""Hosts the replicas, whose logs are on this broker's disks."""

from collections.abc import Callable, Sequence
from functools import partial

import structlog
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo, TopicInfo
from aquifer_core.config.conversion import is_sealed
from aquifer_core.errors import NotLeaderError
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.hosting.assignments import Assignments
from aquifer_broker.hosting.awaited_logs import AwaitedLog
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import LogKind, Partition, PartitionContext, Role
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.presence import presence_of

logger = structlog.get_logger(__name__)


class ReplicaHost:
    """Implements `Host` for every `Replica`.

    A log that has lost records must not give their offsets to new ones, so three things can hold a
    replica up on its way to a role:

    - A log is *missing* if the cluster has recorded it here and this broker lacks it. It is neither
      begun nor opened. `ReplicaReporter` reports it, and the cluster drops the record once the
      replica can be refilled or is given up.
    - An open log is *awaited* while remote storage may have records that the log has lost. It stays
      in `HostedPartitions.awaited` until it has been compared and restored.
    - A *recovering* leader stays inactive until its log has been checked, `ReplicaReporter` has
      reported where the log resumes, and the view shows the recovery as complete.
    """

    def __init__(
        self,
        *,
        assignments: Assignments,
        partitions: HostedPartitions,
        logs: LogManager,
        context: PartitionContext,
        has_remote_storage: bool,
    ) -> None:
        """Creates the host. Unless `has_remote_storage` is set, no log is ever awaited."""
        self._node_id = assignments.node_id
        self._assignments = assignments
        self._partitions = partitions
        self._logs = logs
        self._context = context
        self._has_remote_storage = has_remote_storage
        # The partitions that had a replica on this broker when this process started.
        self._assigned_at_start: frozenset[TopicIdPartition] = frozenset()
        self._checked_listeners: list[Callable[[], None]] = []

    def on_checked(self, listener: Callable[[], None]) -> None:
        """Calls the listener when a recovering leader knows where its log resumes. It must not block."""
        self._checked_listeners.append(listener)

    async def put_aside_unassigned(self, topics: Sequence[TopicInfo]) -> None:
        """Renames the logs on disk that none of the cluster's `topics` assigns to this broker.

        Call it once, before any log is opened.
        """
        # Each replica that is assigned here -> the log dir that the cluster has recorded, or "".
        recorded_log_dirs = {
            topic.id_of(info.partition): info.directories.get(self._node_id, "")
            for topic in topics
            if kind_of(topic.configs).is_replicated
            for info in topic.partitions
            if self._node_id in info.replicas
        }
        self._assigned_at_start = frozenset(recorded_log_dirs)
        await self._logs.put_aside_outdated(recorded_log_dirs)
        live_ids = {topic.topic_id for topic in topics if presence_of(topic).owns_name}
        hidden_ids = {topic.topic_id for topic in topics} - live_ids
        assigned_live = (
            partition for partition in recorded_log_dirs if partition.topic_id in live_ids
        )
        # Despite its name, this call deletes nothing. It renames the logs that are not assigned
        # here.
        await self._logs.delete_strays(assigned_live, live_ids, hidden_ids)

    async def open(
        self, partition: TopicIdPartition, info: PartitionInfo, config: LogConfig
    ) -> bool:
        """Opens a replica's log unless it is open or missing, and gives the replica its role.

        Returns whether the replica leads or follows.
        """
        if (replica := self._replica(partition, config)) is not None:
            return await self._give_role(replica.log, info, config)
        # While the log's directory is being renamed, the log would seem to be missing.
        await self._logs.wait_in_place(partition)
        if self._may_be_missing(partition, info):
            self._logs.note_missing_log(partition)
            return False
        # A partition that was created while this process ran has never had a log on this broker.
        is_new = partition not in self._assigned_at_start and info.leader_epoch == 0
        log = await self._logs.open_log(partition, config, replicated=True, is_new=is_new)
        log.losses.gaps = partial(self._assignments.gaps_of, partition)
        return await self._give_role(log, info, config)

    def update(self, hosted: Partition) -> None:
        """Starts or stops a replica as the cluster view requires, without I/O.

        The replica is not started while it is recovering, or while its log must be awaited or is
        being restructured.
        """
        assert isinstance(hosted, Replica)
        info = hosted.info
        # The configs come from the view, because the log gets its config later than its role.
        configs = self._assignments.configs_of(hosted.topic_id_partition)
        hosted.is_sealed = is_sealed(configs)
        # A replica of a coordinated topic is left over from the topic's conversion.
        if LogKind.of_topic(configs) is not LogKind.REPLICA or not self._assignments.may_act(info):
            hosted.stop()
            return
        must_wait = (
            self._assignments.is_recovering(info)
            or self._must_await_remote(hosted.log, info)
            or hosted.log.is_restructuring
        )
        if not must_wait:
            hosted.start()

    def _replica(self, partition: TopicIdPartition, config: LogConfig) -> Replica | None:
        hosted = self._partitions.in_slot(partition, config.presence)
        return hosted if isinstance(hosted, Replica) else None

    def _may_be_missing(self, partition: TopicIdPartition, info: PartitionInfo) -> bool:
        """Whether this broker may have had the log before, so that a new one must not replace it."""
        if self._logs.lacks(partition, info.directories.get(self._node_id)):
            return True
        # The cluster has no record of a log that was never reported, yet such a log may be on a
        # disk that is absent. Absent disks are known only once this process has registered, so
        # until then no new log is begun.
        return self._assignments.is_registering() and not self._logs.is_stored(partition)

    async def _give_role(self, log: PartitionLog, info: PartitionInfo, config: LogConfig) -> bool:
        """Hosts an open log as a replica and starts it, and returns whether it leads or follows.

        A log that must first be compared with remote storage is registered as awaited instead. A
        recovering leader stays inactive: its log is only marked as checked for this leader epoch,
        and the `on_checked` listeners then have it reported to the cluster.
        """
        partition = log.topic_id_partition
        await log.wait_restructured()
        if self._assignments.current(partition, config.presence) != info or not log.is_online:
            return False  # The partition has changed meanwhile, and will be applied again.
        replica = self._replica(partition, config)
        if replica is not None and replica.is_leader:
            # A log that is leading here already is not compared with remote storage again,
            # even if its new epoch begins with a recovery.
            log.checked_epoch = info.leader_epoch
        if self._must_await_remote(log, info):
            self._await_remote(log, info)
            return False
        self._partitions.awaited.discard(partition)
        if replica is None:
            replica = self._partitions.add(Replica(log, info, self._context))
        if self._assignments.is_recovering(info):
            if not await self._skip_lost_offsets(log, info):
                return False
            log.checked_epoch = info.leader_epoch
            for listener in self._checked_listeners:
                listener()
        self.update(replica)
        replica.refresh()
        self._partitions.notify_hosted(replica)
        if replica.is_leader:
            await log.save_leader_epochs()
        return replica.role is not Role.INACTIVE

    def _must_await_remote(self, log: PartitionLog, info: PartitionInfo) -> bool:
        """Whether a log must be compared with remote storage before it takes a role.

        That is so if the log may have lost records, or if it is the tiered log of a recovering
        leader and has not been checked in this epoch. A follower never waits, because it gets what
        it lacks from its leader.
        """
        follows = len(info.replicas) > 1 and info.leader not in (NO_LEADER, self._node_id)
        is_unchecked = (
            self._assignments.is_recovering(info) and log.checked_epoch != info.leader_epoch
        )
        may_lack_records = log.may_lack_records or (is_unchecked and log.tiering_enabled)
        return self._has_remote_storage and may_lack_records and not follows

    def _await_remote(self, log: PartitionLog, info: PartitionInfo) -> None:
        self._partitions.awaited.add(
            AwaitedLog(
                topic_id_partition=log.topic_id_partition,
                log=log,
                leader_epoch=info.leader_epoch,
                is_leader=info.leader == self._node_id and self._assignments.may_act(info),
            )
        )

    async def _skip_lost_offsets(self, log: PartitionLog, info: PartitionInfo) -> bool:
        """Advances a recovering leader's log to `min_resume_offset`, so that no offset is reused.

        When the cluster gives up a missing log, `min_resume_offset` says how far the partition is
        known to have reached. Returns False if the partition's state has changed meanwhile.
        """
        # The log end does not suffice: the log must have been flushed up to that offset.
        if log.recovery_point >= info.min_resume_offset:
            return True

        def admit() -> None:
            if self._assignments.current(log.topic_id_partition, log.config.presence) != info:
                raise NotLeaderError(f"{log.topic_id_partition} has changed during its recovery")

        lost_offsets = range(log.log_end_offset, info.min_resume_offset)
        if lost_offsets:
            log.losses.skipped = lost_offsets
            partition = str(log.topic_id_partition)
            logger.warning(
                "lost_offsets_skipped", partition=partition, offsets=offsets_text(lost_offsets)
            )
        try:
            await log.skip_to(info.min_resume_offset, leader_epoch=info.leader_epoch, admit=admit)
            admit()  # The state may also have changed after `skip_to` made this check.
        except NotLeaderError:
            return False
        return True
