"""Stops the replicas whose logs the broker's trash gives up, and lets those logs begin again."""

from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.hosting.backlog import Backlog
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.presence import DELETED, Presence


class GivenUpLogs:
    """The way back for the log of a hidden topic that the trash has *given up*, as on a full disk.

    The log manager refuses to open such a log, because the cluster would take an empty one for the
    log that had records. The log may begin again only once the cluster no longer counts on it: the
    replica has moved away, or is offline. An offline replica of a topic that is still hidden also
    waits until its disk has room.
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
        """Ends the refusal of a log whose replica has moved away, or is offline in a live topic.

        Returns whether there was a refusal to end.
        """
        has_moved = self._node_id not in info.replicas
        is_needed_again = self._node_id in info.offline_replicas and presence.has_clients
        return (has_moved or is_needed_again) and self._logs.accept_loss(partition)

    async def begin_again_if_room(
        self, partition: TopicIdPartition, info: PartitionInfo, config: LogConfig
    ) -> None:
        """Begins the log of a hidden topic's offline replica again, if its disk has room now.

        Raises:
            LogStorageError: The log could not be opened.
        """
        is_offline = self._node_id in info.offline_replicas
        # Without a leader there is nothing to copy, and an election or a move may wait for the log.
        is_copy = info.leader != NO_LEADER
        if is_offline and self._logs.may_begin_again(partition, is_copy=is_copy):
            await self._logs.begin_again(partition, config)

    def _stop(self, partition: TopicIdPartition) -> None:
        """Is called when a log is given up, and again whenever its disk's room for it changes."""
        if self._partitions.close(partition):
            self._partitions.notify_stopped(partition)
        if self._logs.may_begin_again(partition, is_copy=False):
            self._backlog.retry(partition, DELETED)
