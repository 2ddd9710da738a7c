"""The state of a transactional id, and the port of its store."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple, Protocol

from aquifer_core.cluster_metadata.topology import Coordination, GroupOffset
from aquifer_core.ids import TopicIdPartition


class TransactionPhase(StrEnum):
    """The states of a transaction, under Kafka's names.

    An EMPTY id has had no transaction since its producer was initialized, and an ONGOING
    transaction takes partitions and records. A *prepared* transaction has its outcome, but some
    partitions may still lack the marker. A *complete* transaction has all its markers. Ongoing and
    prepared transactions are *unfinished*. `aquifer_broker.transactions.transitions` explains what
    moves a transaction between these states.
    """

    EMPTY = "Empty"
    ONGOING = "Ongoing"
    PREPARE_COMMIT = "PrepareCommit"
    PREPARE_ABORT = "PrepareAbort"
    COMPLETE_COMMIT = "CompleteCommit"
    COMPLETE_ABORT = "CompleteAbort"


PREPARED: Final = (TransactionPhase.PREPARE_COMMIT, TransactionPhase.PREPARE_ABORT)
UNFINISHED: Final = (TransactionPhase.ONGOING, *PREPARED)
COMPLETED: Final = {
    TransactionPhase.PREPARE_COMMIT: TransactionPhase.COMPLETE_COMMIT,
    TransactionPhase.PREPARE_ABORT: TransactionPhase.COMPLETE_ABORT,
}


class ProducerIdentity(NamedTuple):
    """A producer id and its epoch."""

    producer_id: int
    epoch: int


NO_PRODUCER: Final = ProducerIdentity(-1, -1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Transaction:
    """A transactional id and its latest transaction.

    Attributes:
        producer: The identity that may use the id.
        previous_producer: The same client's identity before the last epoch bump, accepted in
            retries. It equals `producer` while a transaction is prepared without a bump.
        marker_producer: The identity in the markers of a prepared transaction.
        cluster_version: A version of the cluster metadata that is no older than any of
            `partitions`.
        has_offsets: Whether the transaction may commit group offsets.
        timed_out: Whether the coordinator aborted it for exceeding `timeout_ms`.
        coordinator_epoch: Leaders reject markers with a lower epoch than they have seen.
        decided_epoch: The coordinator epoch of a prepared transaction's `Decision`; 0 if its
            markers may share one with earlier markers.
        version: Changes with every write; 0 before the first.
        last_ended: Where the id's last completed transaction is in each partition, in an encoding
            that only brokers read.
    """

    transactional_id: str
    producer: ProducerIdentity
    timeout_ms: int
    phase: TransactionPhase = TransactionPhase.EMPTY
    previous_producer: ProducerIdentity = NO_PRODUCER
    marker_producer: ProducerIdentity = NO_PRODUCER
    partitions: frozenset[TopicIdPartition] = frozenset()
    cluster_version: int = 0
    has_offsets: bool = False
    timed_out: bool = False
    started_ms: int = -1
    updated_ms: int = 0
    coordinator_epoch: int = 0
    decided_epoch: int = 0
    version: int = 0
    last_ended: bytes = b""

    @property
    def batch_epoch(self) -> int:
        """The producer epoch in the batches of an unfinished or recovered transaction."""
        if self.phase is TransactionPhase.ONGOING:
            return self.producer.epoch
        # If the end of the transaction bumped the epoch, its markers are one ahead of its batches.
        was_bumped = self.marker_producer != self.previous_producer
        return self.marker_producer.epoch - 1 if was_bumped else self.marker_producer.epoch

    @property
    def commits_offsets(self) -> bool:
        """Whether it is a prepared commit that may have changed group offsets."""
        return self.has_offsets and self.phase is TransactionPhase.PREPARE_COMMIT

    @property
    def recovered_decision(self) -> Decision | None:
        """The outcome of a transaction that a rebuild restored from the cluster manifest, or None.

        Only a restored transaction is in a complete phase and still lists its partitions.
        """
        if self.phase not in COMPLETED.values() or not self.partitions:
            return None
        return Decision(
            producer_id=self.marker_producer.producer_id,
            producer_epoch=self.batch_epoch,
            coordinator_epoch=self.coordinator_epoch,
            committed=self.phase is TransactionPhase.COMPLETE_COMMIT,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """The outcome of a transaction, in a form that stays true however old it gets.

    All earlier markers of the producer have a lower `coordinator_epoch`, and its next transaction
    began only after every partition had a marker of that epoch or a later one.
    """

    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    committed: bool

    def decides(self, producer_epoch: int, last_coordinator_epoch: int) -> bool:
        """Whether this decision applies to the transaction that the producer has open in some log.

        It applies if the producer epochs match, and the log has not received this decision's marker
        yet. A log that has the marker shows this decision's coordinator epoch or a higher one, and
        its open transaction is then a later one.

        Args:
            producer_epoch: The producer's epoch in that log.
            last_coordinator_epoch: The coordinator epoch of the producer's last marker in that log.
        """
        return (
            producer_epoch == self.producer_epoch
            and last_coordinator_epoch < self.coordinator_epoch
        )


class Stored(NamedTuple):
    """The result of a write.

    Attributes:
        is_exposed: A rebuild could undo the write, because the database is not known to survive the
            loss of its machine.
    """

    version: int
    is_exposed: bool = False


class TransactionLog(Protocol):
    """Durable coordinator state. The contract of TransactionService documents the errors."""

    async def acquire(
        self, transactional_id: str, coordination: Coordination
    ) -> Transaction | None:
        """Takes an id over by raising its coordinator epoch and version.

        The new epoch is a prepared transaction's `decided_epoch`.
        """

    async def get(self, transactional_id: str) -> Transaction | None:
        """Reads an id without taking it over."""

    async def put(self, transaction: Transaction) -> Stored:
        """Stores the transaction, if the stored state still has `transaction.version`.

        Storing a prepared state publishes or discards the pending offsets atomically.
        """

    def scan(self, *, unfinished_only: bool) -> AsyncIterator[Sequence[Transaction]]:
        """Lists transactional ids in pages."""

    async def expire(self, updated_before_ms: int) -> None:
        """Deletes idle ids that have no unfinished transaction."""

    async def stage_offsets(
        self,
        transactional_id: str,
        producer: ProducerIdentity,
        group_id: str,
        offsets: Sequence[GroupOffset],
        coordination: Coordination,
    ) -> bool:
        """Stores pending offsets; False if the producer has no ongoing transaction with `has_offsets`."""

    async def pending_offsets(self, group_id: str) -> set[tuple[str, int]]:
        """The topics and partitions for which a group has pending offsets."""
