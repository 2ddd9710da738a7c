"""Updates a follower's highest remote offset, log start offset and remote index."""

from aquifer_core.errors import NotLeaderError
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.remote_log.local_log import LogDescription, LogQuery

from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.leader_log import (
    find_highest_remote_offset,
    find_recorded_log_start,
)
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.partitions.summaries import SummaryLookup
from aquifer_manager.domain.ports import BrokerConnections, BrokerLogs
from aquifer_manager.domain.remote_index.indexes import RemoteIndexes
from aquifer_manager.domain.scheduling.tasks import Idle, TaskKey, TaskOutcome


class FollowerTask:
    """Updates a follower's remote offsets, which its local retention needs, and its local remote index.

    Copies and deletes nothing remote.
    """

    def __init__(
        self,
        registry: Registry,
        brokers: BrokerConnections,
        metadata: RemoteLogMetadataManager,
        summaries: SummaryLookup,
        indexes: RemoteIndexes,
    ) -> None:
        self._registry = registry
        self._brokers = brokers
        self._metadata = metadata
        self._summaries = summaries
        self._indexes = indexes

    async def run(self, key: TaskKey) -> TaskOutcome:
        """Tells one follower the highest remote offset and the log start that metadata has.

        It also passes both to the local remote index. If the follower knows them already, the task
        may go idle.

        Raises:
            NotLeaderError: the broker's epoch is not the announced one; it will be announced again.
            AquiferError: metadata or the broker did not respond.
        """
        tip = key.topic_id_partition
        assignment = self._registry.follower(tip, key.broker_id)
        if assignment is None:
            return TaskOutcome()
        broker = self._brokers.logs_at(assignment.address)
        (log,) = await broker.describe_logs([LogQuery(topic_id_partition=tip)])
        if log is None or log.leader_epoch != assignment.leader_epoch:
            raise NotLeaderError(
                f"{tip}: broker {key.broker_id} is not a follower in epoch {assignment.leader_epoch}",
                metadata={"topicIdPartition": str(tip)},
            )
        summary = await self._summaries.summary(tip)
        highest = await find_highest_remote_offset(self._metadata, log, summary)
        recorded = await find_recorded_log_start(self._metadata, log, summary)
        start = log.log_start_offset if recorded is None else recorded
        self._indexes.set_target(tip, log.leader_epochs, start, highest)
        raises_start = start > log.log_start_offset
        if highest > log.highest_remote_offset or raises_start:
            await broker.update_remote_log_offsets(
                tip,
                assignment.leader_epoch,
                log_start_offset=start if raises_start else None,
                highest_remote_offset=highest if highest >= 0 else None,
                # The offsets were computed for this lineage, and are ignored if it has changed.
                latest_epoch=log.leader_epochs[-1].epoch if log.leader_epochs else None,
            )
            return TaskOutcome()
        return TaskOutcome(idle=await _idle(broker, assignment, log, highest))


async def _idle(
    broker: BrokerLogs, assignment: Assignment, log: LogDescription, highest_remote_offset: int
) -> Idle | None:
    """Returns the conditions under which a follower's task may be idle, or None if it may not.

    The task must keep running while the follower has records that wait for a copy. Another manager
    may make that copy, and nothing here would then wake the task. In a diskless topic, every record
    that is not remote waits for a copy. In other topics, only rolled segments do.

    An idle task is woken when the log's `layout` changes, that is, its segments or its role.
    """
    is_diskless = assignment.config.rewrite is not None
    first_local_only = max(highest_remote_offset + 1, log.log_start_offset)
    if first_local_only >= log.log_end_offset:
        # Everything is remote. A diskless follower's next record will wait for a copy but may not
        # change the layout, so any growth of the log must wake the task too.
        return Idle(
            layout=log.layout, max_local_only_bytes=log.local_only_bytes if is_diskless else None
        )
    if is_diskless:
        return None
    has_rolled_segments = log.local_segments > 1
    if has_rolled_segments and not assignment.config.remote_log_copy_disable:
        # Ask whether one of the rolled segments is not remote yet.
        query = LogQuery(
            topic_id_partition=log.topic_id_partition,
            segments_from_offset=first_local_only,
            max_segments=1,
        )
        (described,) = await broker.describe_logs([query])
        if described is None or any(
            segment.end_offset >= first_local_only for segment in described.segments
        ):
            return None
    return Idle(layout=log.layout)
