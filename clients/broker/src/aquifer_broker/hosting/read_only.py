"""A partition of a read replica on its home."""

from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.cluster_metadata.topology import PartitionInfo
from aquifer_core.remote_log.lineage import first_difference

from aquifer_broker.hosting.coordinated import CoordinatedPartition
from aquifer_broker.hosting.partition import LogKind, Partition, PartitionContext, Role
from aquifer_broker.hosting.source_log import SourceLog
from aquifer_broker.log.tail.remote_only import RemoteOnlyLog, TieredEnd


class ReadOnlyPartition(CoordinatedPartition):
    """Serves the source's tiered records.

    Its leader epoch is the read replica's own, while its batches and its lineage have the source's.

    Attributes:
        source: What is known of the source's log. The partition serves only while that is known.
        epoch_floor: It serves only in this leader epoch or a later one. Clients ignore a leader
            whose epoch is below one of a batch, and check their position for truncation only when
            the epoch rises.
        checked_epoch: The source's newest epoch, against which the floor makes clients check their
            position; None at first.
    """

    kind = LogKind.READ_ONLY
    log: RemoteOnlyLog
    writes_batches = False
    select_read_replica = Partition.select_read_replica  # Only the home has the partition.

    def __init__(self, log: RemoteOnlyLog, info: PartitionInfo, context: PartitionContext) -> None:
        super().__init__(log, info, context)
        self.source = SourceLog(log.topic_id_partition, context.now_s)
        self.epoch_floor = 0
        self.checked_epoch: int | None = None

    def follow(self, tiered: SourceRange, end: TieredEnd) -> None:
        """Takes the source's range and the state at its end, and stops if that needs a higher leader epoch."""
        log = self.log
        self.source.follow(tiered, end.lineage)
        newest = self.source.newest_epoch
        must_check = self.checked_epoch not in (None, newest)
        if end.lineage and (served := log.leader_epochs.entries):
            first = max(tiered.start_offset, log.log_start_offset, end.lineage[0].start_offset)
            last = log.log_end_offset - 1
            must_check |= first_difference(served, end.lineage, first, last) is not None
        self.checked_epoch = newest
        self.epoch_floor = max(
            self.epoch_floor,
            newest,
            tiered.leader_epoch,
            self.leader_epoch + 1 if must_check else 0,
        )
        if self.leader_epoch < self.epoch_floor:
            self.stop()
        log.follow(tiered.start_offset, end)

    def suspend(self) -> None:
        """Stops until the next `follow`, because the source no longer knows the partition.

        Consumers get a retriable error.
        """
        self.source.forget()
        self.stop()

    def start(self, *, may_lead: bool) -> None:
        is_current = self.source.is_known and self.leader_epoch >= self.epoch_floor
        serves = may_lead and self.is_assigned_leader and is_current
        self._become(Role.LEADER if serves else Role.INACTIVE)

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """Answers from the source's lineage, which reaches beyond the tiered records."""
        return self.source.end_offset_for_epoch(epoch)
