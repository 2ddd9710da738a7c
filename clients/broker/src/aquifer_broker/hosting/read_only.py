"""A partition of a read replica on its home."""

from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.cluster_metadata.topology import PartitionInfo
from aquifer_core.remote_log.lineage import first_difference

from aquifer_broker.hosting.coordinated import CoordinatedPartition
from aquifer_broker.hosting.partition import LogKind, Partition, PartitionContext, Role
from aquifer_broker.hosting.source_log import SourceLog
from aquifer_broker.log.tail.remote_only import RemoteOnlyLog, TieredEnd


class ReadOnlyPartition(CoordinatedPartition):
    """Serves the tiered records of the *source*, the cluster that a read replica reads.

    The partition's leader epoch is the read replica's own, while its batches and its lineage have
    the source's epochs.

    Attributes:
        source: What is known of the source's log. The partition serves only while the source can
            describe that log.
        epoch_floor: The lowest leader epoch in which the partition may serve. Clients ignore a
            leader whose epoch is below that of a batch, and check their position for truncation
            only when the leader epoch rises.
        checked_epoch: The source's newest epoch at the last `follow`, or None before the first.
            `epoch_floor` makes clients check their position against it.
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
        """Updates the log to what the source has tiered, and may make the partition stop serving.

        If the source has a new epoch, or its lineage differs from the one served so far, records
        that clients have read may be gone. Clients check for truncation only when the leader epoch
        rises. So `epoch_floor` is raised above the current leader epoch, and the partition stops
        serving until it gets a leader epoch that high.

        Args:
            tiered: The offsets that the source has tiered.
            end: The state of the source's log at the end of those offsets, with its lineage.
        """
        log = self.log
        self.source.follow(tiered, end.lineage)
        newest_epoch = self.source.newest_epoch
        clients_must_check = self.checked_epoch not in (None, newest_epoch)
        if end.lineage and (served_lineage := log.leader_epochs.entries):
            # Compare the two lineages over the offsets that both cover.
            first_offset = max(
                tiered.start_offset, log.log_start_offset, end.lineage[0].start_offset
            )
            last_offset = log.log_end_offset - 1
            clients_must_check |= (
                first_difference(served_lineage, end.lineage, first_offset, last_offset) is not None
            )
        self.checked_epoch = newest_epoch
        self.epoch_floor = max(
            self.epoch_floor,
            newest_epoch,
            tiered.leader_epoch,
            self.leader_epoch + 1 if clients_must_check else 0,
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
