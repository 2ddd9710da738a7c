"""What the reconciler asks of the class that hosts a kind of partition."""

from typing import Protocol

from aquifer_core.cluster_metadata.topology import PartitionInfo
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.hosting.partition import Partition
from aquifer_broker.log.config import LogConfig


class Host(Protocol):
    """Opens the partitions of a kind, and gives them their roles.

    A host never closes a partition for the reconciler. `HostedPartitions.close` does that in the
    same way for all kinds.
    """

    async def open(
        self, partition: TopicIdPartition, info: PartitionInfo, config: LogConfig
    ) -> bool:
        """Opens a partition's log unless it is open, gives it its role and tells the listeners.

        The caller has closed any partition of another kind. Idempotent.

        Returns:
            Whether the partition is now hosted as `info` and `config` require.

        Raises:
            LogStorageError: The log is in an offline log dir, or was given up.
        """

    def update(self, hosted: Partition) -> None:
        """Gives one of this host's partitions the role that its state requires, if it is ready.

        It does no I/O, so an open log changes its role in the same step as the cluster view.
        """
