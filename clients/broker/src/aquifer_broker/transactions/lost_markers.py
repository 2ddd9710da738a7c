"""Tells whether a log's open transaction is the coordinator's current one, or an earlier one whose
marker the log has lost.
"""

from enum import Enum, auto

from aquifer_core.cluster_metadata.transactions import Decision

from aquifer_broker.log.base import Log
from aquifer_broker.transactions.last_ended import Ended, Missed, Position


class Fate(Enum):
    """What is known about a producer's open transaction. All but CURRENT mean that its marker is missing."""

    CURRENT = auto()
    COMMITTED = auto()
    ABORTED = auto()
    UNKNOWN = auto()


def open_position(log: Log, producer_id: int) -> Position | None:
    """Returns the position of the first batch of a producer's open transaction; None if none is open."""
    entry = log.producer(producer_id)
    if entry is None or entry.txn_first_offset is None:
        return None
    epoch = log.leader_epochs.epoch_for_offset(entry.txn_first_offset)
    if epoch is None:
        # Retention has deleted the batch, so the oldest remaining epoch is used. That epoch may be
        # too high but never too low, so a current transaction is not mistaken for an earlier one.
        earliest = log.leader_epochs.earliest
        epoch = -1 if earliest is None else earliest.epoch
    return Position(epoch, entry.txn_first_offset)


def fate_of(
    log: Log, producer_id: int, *, current_epoch: int = -1, last: Ended | None = None
) -> Fate:
    """Returns what is known about a producer's open transaction in a log.

    It is COMMITTED or ABORTED if the log or `last` has its outcome, and UNKNOWN if it is older than
    the coordinator's current transaction. Otherwise, or if none is open, it is CURRENT.

    Args:
        current_epoch: No batch of the coordinator's current transaction has a lower producer epoch.
        last: The transaction that the coordinator completed last in this partition.
    """
    entry, start = log.producer(producer_id), open_position(log, producer_id)
    if entry is None or start is None:
        return Fate.CURRENT
    committed = entry.txn_committed
    if committed is None and last is not None and start == last.position:
        committed = last.committed
    if committed is not None:
        return Fate.COMMITTED if committed else Fate.ABORTED
    if entry.epoch < current_epoch or (last is not None and start <= last.position):
        return Fate.UNKNOWN
    return Fate.CURRENT


def decided_by(decision: Decision, log: Log, last: Ended | None) -> Ended | None:
    """Returns the log's open transaction with the outcome of `decision`, if the decision is about it.

    `decision` is a commit or abort that a rebuild has recovered. In all other cases the result is
    `last`, the last transaction known to have ended in this partition.
    """
    producer_id = decision.producer_id
    entry, start = log.producer(producer_id), open_position(log, producer_id)
    if entry is None or start is None:
        return last  # The producer has no open transaction.
    if fate_of(log, producer_id, last=last) is not Fate.CURRENT:
        return last  # The open transaction is already known to be an earlier one.
    if decision.decides(entry.epoch, entry.coordinator_epoch):
        return Ended(start, decision.committed)
    return last


def missed_at(start_offset: int, missed: Missed, log: Log, last: Ended | None) -> Ended | None:
    """Returns the transaction at `start_offset` with the outcome of `missed`, if that is its marker.

    Otherwise it returns `last`, the last transaction known to have ended in this partition.

    The caller must have seen the transaction open before it read `missed`. The marker may have
    been delivered since that read, and must not be applied to a transaction that began afterwards.
    """
    producer_id, epoch = missed.producer
    entry, start = log.producer(producer_id), open_position(log, producer_id)
    if entry is None or start is None:
        return last  # The producer has no open transaction.
    if entry.epoch != epoch or start.offset != start_offset:
        return last  # The open transaction is another one.
    is_current = fate_of(log, producer_id, last=last) is Fate.CURRENT
    return Ended(start, missed.committed) if is_current else last


def abort_command(log: Log, start_offset: int) -> str:
    """The command that ends a hanging transaction."""
    partition = log.topic_id_partition
    return (
        f"kafka-transactions.sh --bootstrap-server HOST:PORT abort --topic {partition.topic}"
        f" --partition {partition.partition} --start-offset {start_offset}"
    )
