"""Hosts the partitions whose logs are tails in memory: coordinated, linked and read-only ones."""

from functools import partial

from aquifer_core.cluster_metadata.topology import PartitionInfo
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.hosting.assignments import Assignments
from aquifer_broker.hosting.backlog import Backlog
from aquifer_broker.hosting.coordinated import CoordinatedPartition
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.linked import LinkedPartition
from aquifer_broker.hosting.partition import Partition, PartitionContext
from aquifer_broker.hosting.read_only import ReadOnlyPartition
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.presence import LIVE
from aquifer_broker.log.tail.remote_only import RemoteOnlyLog


class TailHost:
    """Implements `Host` for every `CoordinatedPartition`, whose subclasses choose their own roles.

    A tail is opened empty and inactive. Its *follower* is the component that fills it from the
    journal, from a link's segments or from a read replica's source. The follower calls `reconsider`
    once the tail may serve, and `discard` once the tail is idle or of no further use.
    """

    def __init__(
        self,
        *,
        assignments: Assignments,
        partitions: HostedPartitions,
        backlog: Backlog,
        logs: LogManager,
        context: PartitionContext,
    ) -> None:
        self._assignments = assignments
        self._partitions = partitions
        self._backlog = backlog
        self._logs = logs
        self._context = context

    async def open(
        self, partition: TopicIdPartition, info: PartitionInfo, config: LogConfig
    ) -> bool:
        """Opens an empty tail unless the partition has one, and gives the partition its role.

        Returns False if the partition's state is no longer `info`, or if its topic is gone.
        """
        if (hosted := self._partitions.in_slot(partition, config.presence)) is None:
            log = await self._logs.create_tail(partition, config)
            # The view may have changed during the await.
            if (current := self._assignments.current(partition, config.presence)) is None:
                return False
            log.losses.gaps = partial(self._assignments.gaps_of, partition)
            partition_class = LinkedPartition if config.is_linked else CoordinatedPartition
            hosted = self._partitions.add(partition_class(log, current, self._context))
            # If a request is waiting for this tail, it counts as read, so it is not discarded as
            # idle.
            hosted.was_read = partition in self._partitions.demand
            self._partitions.demand.discard(partition)
        self.update(hosted)
        self._partitions.notify_hosted(hosted)
        return hosted.info == info

    def open_read_only(self, log: RemoteOnlyLog) -> ReadOnlyPartition | None:
        """Hosts a read replica's partition, which only its follower opens.

        Returns None if the topic is gone.
        """
        if (info := self._assignments.current(log.topic_id_partition, LIVE)) is None:
            return None
        return self._partitions.add(ReadOnlyPartition(log, info, self._context))

    def update(self, hosted: Partition) -> None:
        assert isinstance(hosted, CoordinatedPartition)
        hosted.start(may_lead=self._assignments.may_act(hosted.info))

    def reconsider(self, hosted: CoordinatedPartition) -> None:
        """Lets a partition whose tail has caught up start to serve or to lead."""
        was_leader = hosted.is_leader
        self.update(hosted)
        if hosted.is_leader != was_leader:
            self._partitions.notify_hosted(hosted)

    def discard(self, hosted: CoordinatedPartition, *, reopen: bool) -> None:
        """Stops serving a tail at once, and leaves its deletion to the reconciler. Idempotent.

        The reconciler then opens a new, empty tail if this broker is the partition's home. With
        `reopen` it does so on any broker, unless the topic is hidden.
        """
        partition, presence = hosted.topic_id_partition, hosted.log.config.presence
        if self._partitions.find(partition) is not hosted:
            return
        self._partitions.close(partition)
        self._partitions.notify_stopped(partition)
        if reopen and presence.has_clients:
            self._partitions.demand.add(partition)
        self._backlog.retry(partition, presence)
