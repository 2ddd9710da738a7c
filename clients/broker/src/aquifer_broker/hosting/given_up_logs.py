"""Stops the replicas whose logs the broker's trash gives up, and lets those logs begin again."""

from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.hosting.backlog import Backlog
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.presence import DELETED, Presence


class GivenUpLogs:
    """Decides when a log that the broker's trash has *given up* may begin again, empty.

    The trash gives up the log of a hidden topic, for example on a full disk. The log manager then
    refuses to open the log, because the cluster would mistake an empty log for the one that had
    records. The log may begin again only once the cluster no longer counts on it: the replica has
    moved away, or is offline. An offline replica of a topic that is still hidden also waits until
    its disk has room.
    """

    def __init__(
        self, *, node_id: int, partitions: HostedPartitions, backlog: Backlog, logs: LogManager
    ) -> None:
        self._node_id = node_id
        self._partitions = partitions
        self._backlog = backlog
        self._logs = logs
        logs.on_given_up(self._stop)

    def accept_loss(
        self, partition: TopicIdPartition, info: PartitionInfo, presence: Presence
    ) -> bool:
        """Tells the log manager to stop refusing a given-up log, if an empty log can do no harm.

        That is so if the replica has moved to another broker. It is also so if the cluster knows
        the replica as offline, and needs it again because its topic was restored from the trash.

        Returns True only if the log had been refused until this call.
        """
        has_moved = self._node_id not in info.replicas
        is_restored = presence.has_clients
        is_needed_again = self._node_id in info.offline_replicas and is_restored
        return (has_moved or is_needed_again) and self._logs.accept_loss(partition)

    async def begin_again_if_room(
        self, partition: TopicIdPartition, info: PartitionInfo, config: LogConfig
    ) -> None:
        """Begins the log of a hidden topic's offline replica again, if its disk has room now.

        Raises:
            LogStorageError: The log could not be opened.
        """
        is_offline = self._node_id in info.offline_replicas
        # The new log will be a copy of the leader's. Without a leader there is nothing to copy,
        # and an election or a move may be waiting for the log.
        is_copy = info.leader != NO_LEADER
        if is_offline and self._logs.may_begin_again(partition, is_copy=is_copy):
            await self._logs.begin_again(partition, config)

    def _stop(self, partition: TopicIdPartition) -> None:
        """Stops hosting a given-up log, and queues it for the reconciler if it may begin again.

        This is called when the log is given up, and again whenever its disk's room for it changes.
        """
        if self._partitions.close(partition):
            self._partitions.notify_stopped(partition)
        if self._logs.may_begin_again(partition, is_copy=False):
            self._backlog.retry(partition, DELETED)
