"""A partition of a read replica on its home."""

from aquifer_core.cluster_metadata.topology import PartitionInfo
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.remote_log.lineage import first_difference

from aquifer_broker.log.tail.remote_only import RemoteOnlyLog, TieredEnd
from aquifer_broker.replication.coordinated import CoordinatedPartition
from aquifer_broker.replication.partition import Partition, PartitionContext, Role


class ReadOnlyPartition(CoordinatedPartition):
    """Serves the source's tiered records. Its leader epoch is the read replica's own, while its batches and its lineage have the source's.

    Attributes:
        epoch_floor: It serves only in this leader epoch or a later one. Clients ignore a leader whose epoch is below one of a
            batch, and check their position for truncation only when the epoch rises.
    """

    log: RemoteOnlyLog
    writes_batches = False
    select_read_replica = Partition.select_read_replica  # Only the home has the partition.

    def __init__(self, log: RemoteOnlyLog, info: PartitionInfo, context: PartitionContext) -> None:
        super().__init__(log, info, context)
        self.epoch_floor = 0

    def follow(self, start_offset: int, end: TieredEnd) -> None:
        """Takes the source's offsets, and stops if that needs a higher leader epoch."""
        log = self.log
        if end.lineage:
            self.epoch_floor = max(self.epoch_floor, end.lineage[-1].epoch)
            first = max(start_offset, log.log_start_offset, end.lineage[0].start_offset)
            served = log.leader_epochs.entries
            last = log.log_end_offset - 1
            if served and first_difference(served, end.lineage, first, last) is not None:
                self.epoch_floor = max(self.epoch_floor, self.leader_epoch + 1)
        if self.leader_epoch < self.epoch_floor:
            self.stop()
        log.follow(start_offset, end)

    def start(self, *, may_lead: bool) -> None:
        serves = may_lead and self.is_assigned_leader and self.leader_epoch >= self.epoch_floor
        self._become(Role.LEADER if serves else Role.INACTIVE)

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """The newest epoch goes on at the source, so no position in it is truncated."""
        latest = self.log.latest_epoch
        if epoch >= (latest or 0):
            return epoch, LONG_MAX
        return self.log.end_offset_for_epoch(epoch)
