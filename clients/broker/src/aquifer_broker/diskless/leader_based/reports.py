"""Builds a leader's report of the WAL files that its partition still needs.

See rules W3 and W4 of docs/internals/wal.md. The *floor* is the newest WAL epoch whose files can no
longer be committed.
"""

from aquifer_core.cluster_metadata.wal import WalReport

from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.base import Log


def has_unrecorded_deletion(log: Log) -> bool:
    """Whether this replica dropped records above the log start that the metadata service has.

    The next leader might not know that those records are deleted.
    """
    dropped_below = min(log.log_start_offset, log.diskless.history_start)
    return log.tiering_enabled and log.diskless.recorded_start < dropped_below


def has_passed_barrier(partition: Replica) -> bool:
    """Whether no replica that can be elected holds a placeholder that this leader lacks.

    Until then, a later leader might need a WAL file that this leader's report leaves out.

    The whole ISR must have fetched in this leader's epoch (`is_epoch_established`). That is not
    enough if the whole ISR crashes, because the longest log then wins the election, even one from
    outside the ISR. So one of three further conditions must hold.
    """
    return partition.is_epoch_established and (
        # There was no earlier leader.
        partition.leader_epoch == 0
        # A record was committed in this epoch, so no log of an older epoch can win.
        or partition.log.high_watermark > partition.epoch_start_offset
        # Every follower, also outside the ISR, has fetched without diverging.
        or all(follower.log_end_offset >= 0 for follower in partition.followers.values())
    )


def report(partition: Replica, floor: int) -> WalReport | None:
    """Raises the log's WAL floor to `floor` and lists the WAL files that it uses, in one step.

    Returns None if the partition must not report yet.

    Raises:
        CorruptRecordError: The log cannot tell which files it refers to.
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
