"""A leader's reports of the WAL files that its partition needs (rules W3 and W4 of docs/internals/wal.md)."""

from aquifer_core.cluster_metadata.wal import WalReport

from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.base import Log


def has_unrecorded_deletion(log: Log) -> bool:
    """Whether this replica dropped records on the strength of a log start that a successor might not know."""
    dropped_below = min(log.log_start_offset, log.diskless.history_start)
    return log.tiering_enabled and log.diskless.recorded_start < dropped_below


def has_passed_barrier(partition: Replica) -> bool:
    """Whether no replica that can be elected holds a placeholder that this leader lacks.

    If the whole ISR crashes, the longest log wins, even one from outside the ISR. It cannot win
    against a record committed in this epoch.
    """
    return partition.is_epoch_established and (
        partition.leader_epoch == 0
        or partition.log.high_watermark > partition.epoch_start_offset
        or all(follower.log_end_offset >= 0 for follower in partition.followers.values())
    )


def report(partition: Replica, floor: int) -> WalReport | None:
    """Refuses WAL files up to the epoch `floor` and lists those in use, in one step.

    Returns None if the partition must not report yet.

    Raises:
        CorruptRecordError: The references are unknown.
    """
    log = partition.log
    if not has_passed_barrier(partition) or not log.is_online or has_unrecorded_deletion(log):
        return None
    log.diskless.raise_floor(floor)
    return WalReport(
        topic_id_partition=partition.topic_id_partition,
        leader_epoch=partition.leader_epoch,
        floor=log.diskless.floor,
        files=log.diskless.references(),
    )
