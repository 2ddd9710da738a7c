"""State of one idempotent or transactional producer (Kafka's ProducerStateEntry)."""

from collections import deque
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from aquifer_core.formats.batches.batch_layout import TRANSACTIONAL_MASK, Field
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.log_dir.producer_snapshot import (
    ProducerFields,
    ProducerSnapshotEntry,
    StoredBatch,
    StoredProducer,
)

_REMEMBERED_BATCHES: Final = 5
_MAX_SEQUENCE: Final = 2**31 - 1


class BatchMetadata(NamedTuple):
    """A batch that was appended."""

    first_sequence: int
    last_sequence: int
    first_offset: int
    last_offset: int
    timestamp_ms: int


@dataclass(slots=True, kw_only=True)
class ProducerEntry:
    """State of one producer id.

    Attributes:
        batches: The last five batches of the current epoch, oldest first, for the detection of duplicates.
        coordinator_epoch: The epoch of the coordinator that wrote the last marker; -1 for none.
        txn_first_offset: First offset of the open transaction; None when there is none.
        txn_committed: The open transaction's outcome, if it came with a snapshot from remote storage.
    """

    producer_id: int
    epoch: int = -1
    batches: deque[BatchMetadata] = field(default_factory=lambda: deque(maxlen=_REMEMBERED_BATCHES))
    last_timestamp_ms: int = -1
    coordinator_epoch: int = -1
    txn_first_offset: int | None = None
    txn_committed: bool | None = None

    @property
    def last_sequence(self) -> int:
        """Sequence of the last record; -1 when no batch of this epoch is known."""
        return self.batches[-1].last_sequence if self.batches else -1

    @property
    def last_offset(self) -> int:
        """Offset of the last record; -1 when no batch of this epoch is known."""
        return self.batches[-1].last_offset if self.batches else -1

    def move_to_epoch(self, epoch: int) -> None:
        """Starts a new producer epoch, which clears the cached batches."""
        if epoch != self.epoch:
            self.epoch = epoch
            self.batches.clear()

    def find_duplicate(
        self, epoch: int, first_sequence: int, last_sequence: int
    ) -> BatchMetadata | None:
        """The remembered batch with exactly these sequences."""
        if epoch != self.epoch:
            return None
        for batch in self.batches:
            if batch.first_sequence == first_sequence and batch.last_sequence == last_sequence:
                return batch
        return None

    def is_continued_by(self, batch: RecordBatch) -> bool:
        """Whether a client's batch simply continues this producer, so that no check can refuse it.

        The batch must have the same epoch and the next sequence. It must be transactional if a
        transaction is open, and not transactional otherwise. A batch that begins a transaction
        therefore gives False.
        """
        header = batch.header
        has_open_transaction = self.txn_first_offset is not None
        return (
            bool(self.batches)
            and self.batches[-1].last_sequence + 1 == header[Field.BASE_SEQUENCE]
            and self.epoch == header[Field.PRODUCER_EPOCH]
            and bool(header[Field.ATTRIBUTES] & TRANSACTIONAL_MASK) is has_open_transaction
        )

    def to_snapshot(self) -> StoredProducer:
        """The entry as a snapshot stores it."""
        own, earlier, committed = self.snapshot_fields()
        return StoredProducer(
            entry=ProducerSnapshotEntry(*own),
            earlier_batches=tuple(map(StoredBatch._make, earlier)),
            committed=committed,
        )

    def snapshot_fields(self) -> ProducerFields:
        """Returns the producer's snapshot entry, earlier batches and transaction outcome as plain tuples.

        The entry has the fields of `ProducerSnapshotEntry` and holds the last batch. Each earlier
        batch is its last sequence, last offset, offset delta and timestamp.
        """
        batches = [
            (last_sequence, last_offset, last_offset - first_offset, time_ms)
            for _, last_sequence, first_offset, last_offset, time_ms in self.batches
        ]
        last_sequence, last_offset, offset_delta, _ = batches.pop() if batches else (-1, -1, 0, -1)
        entry_fields = (
            self.producer_id,
            self.epoch,
            last_sequence,
            last_offset,
            offset_delta,
            self.last_timestamp_ms,
            self.coordinator_epoch,
            -1 if self.txn_first_offset is None else self.txn_first_offset,
        )
        return entry_fields, batches, self.txn_committed

    @classmethod
    def from_snapshot(cls, producer: StoredProducer) -> ProducerEntry:
        """Builds a producer's state from its snapshot entry and earlier batches.

        In a snapshot, a negative offset means that there is no open transaction, or no known batch.
        """
        stored = producer.entry
        entry = cls(
            producer_id=stored.producer_id,
            epoch=stored.producer_epoch,
            last_timestamp_ms=stored.timestamp_ms,
            coordinator_epoch=stored.coordinator_epoch,
        )
        if stored.current_txn_first_offset >= 0:
            entry.txn_first_offset = stored.current_txn_first_offset
            entry.txn_committed = producer.committed
        if stored.last_offset >= 0:
            last_batch = StoredBatch(
                stored.last_sequence, stored.last_offset, stored.offset_delta, stored.timestamp_ms
            )
            stored_batches = (*producer.earlier_batches, last_batch)
            # A snapshot stores only a batch's last sequence and offset, and its offset delta.
            for last_sequence, last_offset, offset_delta, time_ms in stored_batches:
                first_sequence = _sequence_before(last_sequence, offset_delta)
                first_offset = last_offset - offset_delta
                entry.batches.append(
                    BatchMetadata(first_sequence, last_sequence, first_offset, last_offset, time_ms)
                )
        return entry


def is_next_sequence(last_sequence: int, first_sequence: int) -> bool:
    """Whether a batch follows the last one; sequences wrap to 0 after 2^31 - 1."""
    if last_sequence == _MAX_SEQUENCE:
        return first_sequence == 0
    return first_sequence == last_sequence + 1


def _sequence_before(sequence: int, distance: int) -> int:
    return (sequence - distance) & _MAX_SEQUENCE
