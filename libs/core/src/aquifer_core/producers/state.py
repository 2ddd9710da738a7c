"""Producers of one log: duplicates, sequences, epochs, open transactions (Kafka's `ProducerStateManager`)."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from aquifer_core.bounds.records import PRODUCERS_PER_PARTITION
from aquifer_core.formats.batches.batch_layout import CONTROL_MASK, TRANSACTIONAL_MASK, Field
from aquifer_core.formats.batches.control_records import ControlRecordType, EndTxnMarker
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.formats.log_dir.producer_snapshot import (
    StoredProducer,
    decode_producers,
    encode_fields,
)
from aquifer_core.producers.entry import BatchMetadata, ProducerEntry, is_next_sequence
from aquifer_core.producers.errors import (
    InvalidProducerEpochError,
    InvalidTxnStateError,
    OutOfOrderSequenceError,
    TransactionCoordinatorFencedError,
)
from aquifer_core.producers.values import AppendedBatch, AppendOrigin

_SEQUENCES: Final = 2**31 - 1


class CompletedTransaction(NamedTuple):
    """A transaction whose marker was appended. `last_offset` is the marker's."""

    producer_id: int
    first_offset: int
    last_offset: int
    is_aborted: bool


class ProducerState:
    """State of all producers of a log for all records below `map_end_offset`."""

    def __init__(self, map_end_offset: int = 0, entries: Iterable[StoredProducer] = ()) -> None:
        self._entries = {
            stored.entry.producer_id: ProducerEntry.from_snapshot(stored) for stored in entries
        }
        # first offset -> producer id, for transactions without a marker
        self._ongoing = {
            entry.txn_first_offset: entry.producer_id
            for entry in self._entries.values()
            if entry.txn_first_offset is not None
        }
        # first offset -> marker's offset, for transactions whose marker is not below the high watermark
        self._unreplicated: dict[int, int] = {}
        self.map_end_offset = map_end_offset

    @classmethod
    def from_snapshot(cls, offset: int, data: bytes) -> "ProducerState":
        """State before `offset` as a snapshot file holds it.

        Raises:
            CorruptIndexError: The snapshot is corrupt.
        """
        return cls(offset, decode_producers(data))

    def to_snapshot(self) -> bytes:
        """The snapshot file for `map_end_offset`."""
        return encode_fields(map(ProducerEntry.snapshot_fields, self._entries.values()))

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, producer_id: int) -> ProducerEntry | None:
        """The state of one producer."""
        return self._entries.get(producer_id)

    def entries(self) -> Iterator[ProducerEntry]:
        """Every producer known."""
        return iter(self._entries.values())

    def check(
        self, batch: RecordBatch, origin: AppendOrigin, marker: EndTxnMarker | None = None
    ) -> BatchMetadata | None:
        """Validates a batch before it is appended; changes nothing.

        Returns:
            The original batch if this one is a duplicate, otherwise None.

        Raises:
            OutOfOrderSequenceError, InvalidProducerEpochError, InvalidTxnStateError, TransactionCoordinatorFencedError.
        """
        entry = self._entries.get(batch.producer_id)
        if entry is None or batch.producer_id < 0 or origin is AppendOrigin.REPLICATION:
            return None
        if origin is AppendOrigin.CLIENT:
            if marker is None and entry.is_continued_by(batch):
                return None
            duplicate = entry.find_duplicate(
                batch.producer_epoch, batch.base_sequence, batch.last_sequence
            )
            if duplicate is not None:
                return duplicate
        _check_epoch(entry, batch)
        if marker is not None:
            _check_coordinator(entry, marker)
        elif origin is AppendOrigin.CLIENT:
            _check_sequence(entry, batch)
            _check_transaction(entry, batch)
        return None

    def apply(
        self,
        batch: RecordBatch,
        appended: AppendedBatch,
        marker: EndTxnMarker | None = None,
    ) -> CompletedTransaction | None:
        """Applies an appended batch; returns the transaction that it completes, if any."""
        first_offset, last_offset, _, timestamp_ms = appended
        self.map_end_offset = last_offset + 1
        attributes, _, _, _, producer_id, epoch, sequence, _ = batch.header[Field.ATTRIBUTES :]
        if producer_id < 0:
            return None
        if marker is None and not attributes & CONTROL_MASK:
            self.apply_records(
                producer_id,
                epoch,
                sequence,
                range(first_offset, last_offset + 1),
                timestamp_ms,
                is_transactional=bool(attributes & TRANSACTIONAL_MASK),
            )
            return None
        entry = self._entry_in(producer_id, epoch)
        entry.last_timestamp_ms = timestamp_ms
        # Kafka's cleaner may have removed the marker, and kept its batch for the producer epoch.
        return None if marker is None else self._end_transaction(entry, marker, last_offset)

    def apply_records(
        self,
        producer_id: int,
        epoch: int,
        sequence: int,
        offsets: range,
        timestamp_ms: int,
        *,
        is_transactional: bool,
    ) -> None:
        """As `apply`, for the header fields of a data batch that has a producer id."""
        entry = self._entries.get(producer_id)
        if entry is None or entry.epoch != epoch:
            entry = self._entry_in(producer_id, epoch)
        first_offset, last_offset = offsets.start, offsets.stop - 1
        self.map_end_offset, entry.last_timestamp_ms = last_offset + 1, timestamp_ms
        last_sequence = -1 if sequence < 0 else (sequence + last_offset - first_offset) & _SEQUENCES
        entry.batches.append(
            BatchMetadata(sequence, last_sequence, first_offset, last_offset, timestamp_ms)
        )
        if is_transactional and entry.txn_first_offset is None:
            entry.txn_first_offset = first_offset
            self._ongoing[first_offset] = producer_id

    @property
    def first_unstable_offset(self) -> int | None:
        """First offset of a transaction that is open, or whose marker is not below the high watermark."""
        if not self._ongoing and not self._unreplicated:
            return None
        return min([*self._ongoing, *self._unreplicated])

    def is_decided(self, first_offset: int) -> bool:
        """Whether the transaction that began at an offset has a marker below the high watermark."""
        return first_offset not in self._ongoing and first_offset not in self._unreplicated

    def aborted_transaction(self, completed: CompletedTransaction) -> AbortedTransaction:
        """The transaction index entry of an aborted transaction.

        Its last stable offset is the first offset of the oldest transaction still open, else the offset after the marker.
        """
        stable = min(self._ongoing, default=completed.last_offset + 1)
        return AbortedTransaction(
            producer_id=completed.producer_id,
            first_offset=completed.first_offset,
            last_offset=completed.last_offset,
            last_stable_offset=stable,
        )

    def on_high_watermark(self, high_watermark: int) -> None:
        """Forgets ended transactions whose markers are now below the high watermark."""
        if self._unreplicated:
            self._unreplicated = {
                first: last for first, last in self._unreplicated.items() if last >= high_watermark
            }

    def remove_expired(self, now_ms: int, expiration_ms: int) -> int:
        """Remove inactive producers without an open transaction; return the count."""
        expired = [
            entry.producer_id
            for entry in self._entries.values()
            if entry.txn_first_offset is None and now_ms - entry.last_timestamp_ms >= expiration_ms
        ]
        for producer_id in expired:
            del self._entries[producer_id]
        return len(expired)

    def truncate_start(self, log_start_offset: int) -> None:
        """Forgets ended transactions that are below the start of the log."""
        self._unreplicated = {
            first: last for first, last in self._unreplicated.items() if last >= log_start_offset
        }

    def _entry_in(self, producer_id: int, epoch: int) -> ProducerEntry:
        if (entry := self._entries.get(producer_id)) is None:
            if len(self._entries) >= PRODUCERS_PER_PARTITION.most:
                self._expire_oldest()
            entry = self._entries[producer_id] = ProducerEntry(producer_id=producer_id)
        if epoch >= entry.epoch:
            entry.move_to_epoch(epoch)
        return entry

    def _expire_oldest(self) -> None:
        """Frees a tenth of the limit, since a client can invent producer ids.

        Goes by offset, which a client cannot choose. Transactional producers, whose epochs fence, go last.
        """
        idle = [entry for entry in self._entries.values() if entry.txn_first_offset is None]
        idle.sort(key=lambda entry: (entry.coordinator_epoch >= 0, entry.last_offset))
        for entry in idle[: len(self._entries) - PRODUCERS_PER_PARTITION.most * 9 // 10]:
            del self._entries[entry.producer_id]

    def _end_transaction(
        self, entry: ProducerEntry, marker: EndTxnMarker, marker_offset: int
    ) -> CompletedTransaction | None:
        entry.coordinator_epoch = max(entry.coordinator_epoch, marker.coordinator_epoch)
        first_offset, entry.txn_first_offset = entry.txn_first_offset, None
        entry.txn_committed = None
        if first_offset is None:
            return None
        self._ongoing.pop(first_offset, None)
        self._unreplicated[first_offset] = marker_offset
        return CompletedTransaction(
            entry.producer_id,
            first_offset,
            marker_offset,
            marker.control_type is ControlRecordType.ABORT,
        )


def _check_epoch(entry: ProducerEntry, batch: RecordBatch) -> None:
    if batch.producer_epoch < entry.epoch:
        raise InvalidProducerEpochError(
            f"epoch {batch.producer_epoch} of producer {batch.producer_id} is below the last seen, {entry.epoch}"
        )


def _check_coordinator(entry: ProducerEntry, marker: EndTxnMarker) -> None:
    if marker.coordinator_epoch < entry.coordinator_epoch:
        raise TransactionCoordinatorFencedError(
            f"coordinator epoch {marker.coordinator_epoch} for producer {entry.producer_id} "
            f"is below the last seen, {entry.coordinator_epoch}"
        )


def _check_sequence(entry: ProducerEntry, batch: RecordBatch) -> None:
    first = batch.base_sequence
    if entry.epoch < 0:
        return
    in_order = (
        first == 0
        if batch.producer_epoch != entry.epoch
        else is_next_sequence(entry.last_sequence, first)
    )
    if not in_order:
        raise OutOfOrderSequenceError(
            f"sequence {first} of producer {batch.producer_id} epoch {batch.producer_epoch} "
            f"does not follow {entry.last_sequence} of epoch {entry.epoch}"
        )


def _check_transaction(entry: ProducerEntry, batch: RecordBatch) -> None:
    if entry.txn_first_offset is None:
        return
    if batch.is_transactional and batch.producer_epoch > entry.epoch:
        raise InvalidTxnStateError(
            f"producer {batch.producer_id} has an open transaction of epoch {entry.epoch} from offset"
            f" {entry.txn_first_offset}, which epoch {batch.producer_epoch} cannot continue"
        )
    if not batch.is_transactional:
        raise InvalidTxnStateError(
            f"producer {batch.producer_id} has an open transaction from offset {entry.txn_first_offset} "
            "and sent a batch that is not transactional"
        )
