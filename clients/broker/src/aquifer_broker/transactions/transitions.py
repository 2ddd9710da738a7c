"""The state machine of a transactional id (KIP-98, KIP-360, KIP-890), as pure functions.

A transactional id starts in Empty, and becomes Ongoing when its producer adds the first partition
or group offsets. EndTxn moves the transaction to PrepareCommit or PrepareAbort. A timeout or an
InitProducerId moves an ongoing transaction to PrepareAbort and bumps the producer epoch, which
fences the producer that began it. Once every partition has its marker, the transaction becomes
CompleteCommit or CompleteAbort. From there, the next addition leads to Ongoing, and InitProducerId
leads to Empty.

The prepared states exist because the markers of several partitions cannot be written atomically.
The outcome is stored before the first marker is sent, so a coordinator that takes over writes the
same outcome to the remaining partitions. The cost is that the producer cannot begin its next
transaction until every partition has its marker, and gets CONCURRENT_TRANSACTIONS meanwhile.

Each function returns the next state, which equals the current one for a retry, or raises
`TransactionError`. `spare_id` is an unused producer id whenever `needs_producer_id` is true.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

from aquifer_core.bounds.coordination import TRANSACTION_PARTITIONS
from aquifer_core.cluster_metadata.transactions import (
    COMPLETED,
    NO_PRODUCER,
    PREPARED,
    ProducerIdentity,
    Transaction,
)
from aquifer_core.cluster_metadata.transactions import TransactionPhase as Phase
from aquifer_core.ids import TopicIdPartition
from kio.schema.errors import ErrorCode

from aquifer_broker.transactions.errors import TransactionError
from aquifer_broker.transactions.last_ended import Ended, LastEnded, Missed

# The highest int16 is reserved for the marker that fences this epoch.
LAST_EPOCH: Final = 2**15 - 2
# The highest coordinator epoch that `with_own_epoch` gives to a transaction.
_LAST_OWN_EPOCH: Final = 2**30
# The most that a partition takes in a gRPC message, without its topic name.
_PARTITION_BYTES: Final = 40


def needs_producer_id(current: Transaction | None) -> bool:
    """Whether the next epoch bump takes a new producer id."""
    return current is None or current.producer.epoch >= LAST_EPOCH


def owned_by(current: Transaction | None, producer: ProducerIdentity) -> Transaction:
    """Returns `current` if the producer holds the transactional id and may add to a transaction."""
    if current is None or current.producer.producer_id != producer.producer_id:
        raise TransactionError(ErrorCode.invalid_producer_id_mapping)
    if current.producer.epoch != producer.epoch:
        raise TransactionError(ErrorCode.producer_fenced)
    _require_markers_written(current)
    return current


def initialize(
    current: Transaction, expected: ProducerIdentity, timeout_ms: int, spare_id: int
) -> Transaction:
    """Returns the state after InitProducerId, which bumps the epoch unless the request is a retry.

    An ongoing transaction is aborted instead, and the client must repeat the request.

    Args:
        expected: The producer id and epoch in the request; `NO_PRODUCER` for a new client.
    """
    if expected not in (NO_PRODUCER, current.producer, current.previous_producer):
        raise TransactionError(ErrorCode.producer_fenced)
    _require_markers_written(current)
    if current.phase is Phase.ONGOING:
        return replace(
            _prepare_with_bump(current, Phase.PREPARE_ABORT, spare_id), previous_producer=expected
        )
    # Of the three accepted identities, this leaves the previous one: the bump has happened already.
    is_retry = expected not in (NO_PRODUCER, current.producer)
    return replace(
        current,
        producer=current.producer if is_retry else _bumped(current, spare_id),
        previous_producer=expected,
        phase=Phase.EMPTY,
        timeout_ms=timeout_ms,
        started_ms=-1,
    )


def add(
    current: Transaction,
    partitions: Collection[TopicIdPartition],
    *,
    offsets: bool,
    cluster_version: int,
    now_ms: int,
) -> Transaction:
    """Returns the state after AddPartitionsToTxn or AddOffsetsToTxn. The first addition starts the transaction.

    Args:
        offsets: Whether the request adds group offsets.
        cluster_version: A version of the cluster metadata that is no older than `partitions`.

    Raises:
        InvalidRequestError: The transaction would have too many partitions.
    """
    extended = current.partitions.union(partitions)
    if len(extended) > len(current.partitions):
        TRANSACTION_PARTITIONS.check(sum(_PARTITION_BYTES + len(tip.topic) for tip in extended))
    return replace(
        current,
        phase=Phase.ONGOING,
        previous_producer=NO_PRODUCER,
        partitions=extended,
        cluster_version=max(current.cluster_version, cluster_version),
        has_offsets=current.has_offsets or offsets,
        timed_out=False,
        started_ms=current.started_ms if current.phase is Phase.ONGOING else now_ms,
    )


def end(
    current: Transaction | None,
    producer: ProducerIdentity,
    *,
    commit: bool,
    bump_epoch: bool,
    spare_id: int,
) -> Transaction:
    """Returns the state after EndTxn.

    Args:
        bump_epoch: Whether the client uses transaction protocol version 2, which bumps the epoch
            and may abort a transaction that never started.
    """
    prepared = Phase.PREPARE_COMMIT if commit else Phase.PREPARE_ABORT
    completed = Phase.COMPLETE_COMMIT if commit else Phase.COMPLETE_ABORT
    # A request with the identity from before the last bump is a retry, or the producer has not
    # learned of a timeout or an InitProducerId.
    if (
        bump_epoch
        and current is not None
        and producer == current.previous_producer
        and producer not in (NO_PRODUCER, current.producer)
    ):
        if current.phase is Phase.EMPTY or (commit and current.timed_out):
            # An InitProducerId bumped the epoch, or a timeout aborted what it wants to commit.
            raise TransactionError(ErrorCode.producer_fenced)
        if current.phase in (prepared, completed):
            return current  # The transaction has the requested outcome already.
        raise TransactionError(ErrorCode.invalid_txn_state)
    current = owned_by(current, producer)
    if bump_epoch:
        if current.phase is Phase.ONGOING or not commit:
            return _prepare_with_bump(current, prepared, spare_id)
    elif current.phase is Phase.ONGOING:
        return replace(
            current, phase=prepared, marker_producer=producer, previous_producer=producer
        )
    elif current.phase is completed:
        return current  # This is a retry in protocol version 1.
    raise TransactionError(ErrorCode.invalid_txn_state)


def is_overdue(current: Transaction, now_ms: int) -> bool:
    """Whether an ongoing transaction has exceeded its timeout."""
    return current.phase is Phase.ONGOING and now_ms > current.started_ms + current.timeout_ms


def time_out(current: Transaction, spare_id: int) -> Transaction:
    """Aborts an overdue transaction. Its producer can continue once it has learned the new epoch."""
    return replace(_prepare_with_bump(current, Phase.PREPARE_ABORT, spare_id), timed_out=True)


def complete(current: Transaction, ended: Mapping[TopicIdPartition, Ended | Missed]) -> Transaction:
    """Returns the completed state of a prepared transaction whose partitions all have their marker or are deleted.

    Args:
        ended: For each partition, where the transaction is in its log, or the marker that it missed
            because it was deleted. This is added to `last_ended`.
    """
    previous = current.previous_producer
    return replace(
        current,
        phase=COMPLETED[current.phase],
        # The previous identity is kept, to recognize retries, only if the epoch was bumped.
        previous_producer=NO_PRODUCER if previous == current.producer else previous,
        marker_producer=NO_PRODUCER,
        decided_epoch=0,
        last_ended=LastEnded(current.last_ended).encode_with(ended, current.producer),
        partitions=frozenset(),
        has_offsets=False,
    )


def with_own_epoch(prepared: Transaction) -> Transaction:
    """Gives a transaction that was just prepared a coordinator epoch of its own.

    That epoch distinguishes its markers from the producer's earlier ones, so a cluster manifest can
    record the outcome at once.

    The epochs above `_LAST_OWN_EPOCH` are reserved for takeovers by another coordinator. Once the
    id has reached that limit, the transaction is returned unchanged. Each manifest must then first
    wait a second for the markers.
    """
    if (epoch := prepared.coordinator_epoch + 1) > _LAST_OWN_EPOCH:
        return prepared
    return replace(prepared, coordinator_epoch=epoch, decided_epoch=epoch)


def prepared_again(
    current: Transaction, missed: Missed, partitions: Collection[TopicIdPartition]
) -> Transaction:
    """Returns an earlier transaction as if it were prepared, to send the marker that `partitions` have missed.

    The result is never stored.
    """
    return replace(
        current,
        phase=Phase.PREPARE_COMMIT if missed.committed else Phase.PREPARE_ABORT,
        marker_producer=missed.producer,
        previous_producer=missed.producer,
        partitions=frozenset(partitions),
    )


def _require_markers_written(current: Transaction) -> None:
    if current.phase in PREPARED:
        raise TransactionError(ErrorCode.concurrent_transactions)


def _bumped(current: Transaction, spare_id: int) -> ProducerIdentity:
    if needs_producer_id(current):
        return ProducerIdentity(spare_id, 0)
    return current.producer._replace(epoch=current.producer.epoch + 1)


def _prepare_with_bump(current: Transaction, phase: Phase, spare_id: int) -> Transaction:
    """Moves the transaction to a prepared phase and bumps the producer epoch.

    The markers keep the old producer id with the next epoch, even if the bump takes a new id.
    """
    return replace(
        current,
        phase=phase,
        producer=_bumped(current, spare_id),
        previous_producer=current.producer,
        marker_producer=current.producer._replace(epoch=current.producer.epoch + 1),
    )
