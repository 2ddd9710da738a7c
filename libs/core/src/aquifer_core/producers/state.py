"""Producers of one log: duplicates, sequences, epochs, open transactions (Kafka's `ProducerStateManager`)."""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from aquifer_core.bounds.records import PRODUCERS_PER_PARTITION
from aquifer_core.formats.batches.batch_layout import CONTROL_MASK, TRANSACTIONAL_MASK, Field
from aquifer_core.formats.batches.control_records import ControlRecordType, EndTxnMarker
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.formats.log_dir.producer_rows import snapshot_of
from aquifer_core.formats.log_dir.producer_snapshot import StoredProducer, encode_producers
from aquifer_core.producers.entry import BatchMetadata, ProducerEntry, is_next_sequence
from aquifer_core.producers.errors import (
    InvalidProducerEpochError,
    InvalidTxnStateError,
    OutOfOrderSequenceError,
    TransactionCoordinatorFencedError,
)
from aquifer_core.producers.table import ProducerTable
from aquifer_core.producers.values import AppendedBatch, AppendOrigin

_SEQUENCE_MASK: Final = 2**31 - 1
_ATTRIBUTES: Final = int(Field.ATTRIBUTES)


class ProducerSummary(NamedTuple):
    """The fields of a `ProducerSnapshotEntry`."""

    producer_id: int
    producer_epoch: int
    last_sequence: int
    last_offset: int
    offset_delta: int
    timestamp_ms: int
    coordinator_epoch: int
    current_txn_first_offset: int


class CompletedTransaction(NamedTuple):
    """A transaction whose marker was appended. `last_offset` is the marker's."""

    producer_id: int
    first_offset: int
    last_offset: int
    is_aborted: bool


class ProducerState:
    """State of all producers of a log for all records below `map_end_offset`.

    Producers are kept packed in a table, where a producer's *own row* has the fields of a
    `ProducerSummary`. `get` and `entries` unpack producers permanently, so code that may meet many
    producers uses `peek` and `summaries`.
    """

    def __init__(self, map_end_offset: int = 0, entries: Iterable[StoredProducer] = ()) -> None:
        self._table = ProducerTable()
        # first offset -> producer id, for transactions without a marker
        self._ongoing: dict[int, int] = {}
        # first offset -> marker's offset, for transactions whose marker is not below the high watermark
        self._unreplicated: dict[int, int] = {}
        self.map_end_offset = map_end_offset
        if entries:
            # `load` is a generator, which the empty deque runs to its end.
            deque(self.load(encode_producers(entries)), maxlen=0)

    @classmethod
    def from_snapshot(cls, offset: int, data: bytes) -> ProducerState:
        """State before `offset` as a snapshot file holds it.

        Raises:
            CorruptIndexError: The snapshot is corrupt.
        """
        state = cls(offset)
        deque(state.load(data), maxlen=0)  # Runs the generator to its end.
        return state

    def load(self, snapshot: bytes) -> Iterator[None]:
        """Fills an empty state from a snapshot, and yields after every few milliseconds of work."""
        opened: dict[int, int] = {}
        yield from self._table.load(bytes(snapshot), opened)
        self._ongoing = {first_offset: producer_id for producer_id, first_offset in opened.items()}

    def to_snapshot(self) -> bytes:
        """The snapshot file for `map_end_offset`."""
        return self._table.snapshot()

    def forget_changes(self) -> None:
        """Starts to record changed producers, from none."""
        self._table.forget_changes()

    @property
    def changed_bytes(self) -> int:
        """The size of the entries that `take_changes` would return."""
        return self._table.changed_bytes

    def take_changes(self) -> bytes:
        """Returns a snapshot of the producers that have changed, or empty bytes if none has.

        Changes count from the last call, or from `forget_changes`. Removals are not recorded, so
        the snapshots together give the last state of every producer, also of an expired one.
        """
        return snapshot_of([rows]) if (rows := self._table.take_changes()) else b""

    def __len__(self) -> int:
        return len(self._table)

    @property
    def size_bytes(self) -> int:
        """The size of the entries in a snapshot."""
        return self._table.size_bytes

    @property
    def oldest_ms(self) -> int:
        """A time at or before the timestamp of every producer that can expire."""
        return self._table.oldest_ms

    def get(self, producer_id: int) -> ProducerEntry | None:
        """The live state of one producer."""
        return self._table.pin(producer_id)

    def peek(self, producer_id: int) -> ProducerEntry | None:
        """The state of one producer at this moment; do not modify it."""
        return self._table.read(producer_id)

    def entries(self) -> Iterator[ProducerEntry]:
        """The live state of every producer."""
        return filter(None, map(self._table.pin, self._table))

    def summary(self, producer_id: int) -> ProducerSummary | None:
        """One producer, without its earlier batches."""
        row = self._table.own_row(producer_id)
        return None if row is None else ProducerSummary._make(row)

    def summaries(self) -> Iterator[ProducerSummary]:
        """Every producer, without its earlier batches."""
        return map(ProducerSummary._make, self._table.own_rows())

    def open_transactions(self) -> list[tuple[int, int]]:
        """The producer id and first offset of each open transaction."""
        return [(producer_id, first_offset) for first_offset, producer_id in self._ongoing.items()]

    def is_continued_by(self, batch: RecordBatch) -> bool:
        """Whether a client's batch is the common case, which no check can refuse.

        A new producer's batch must have sequence 0, and must not be transactional. A known
        producer's batch must have the same epoch and the next sequence, and must be transactional
        exactly if a transaction is open. A batch that begins a transaction therefore gives False.
        """
        attributes, _, _, _, producer_id, epoch, sequence, _ = batch.header[_ATTRIBUTES:]
        if (row := self._table.own_row(producer_id)) is None:
            return sequence == 0 and producer_id >= 0 and not attributes & TRANSACTIONAL_MASK
        _, known_epoch, last_sequence, last_offset, _, _, _, txn_first_offset = row
        has_open_transaction = txn_first_offset >= 0
        return (
            last_sequence + 1 == sequence
            and known_epoch == epoch
            and last_offset >= 0  # A batch of this epoch is known.
            and bool(attributes & TRANSACTIONAL_MASK) is has_open_transaction
        )

    def check(
        self, batch: RecordBatch, origin: AppendOrigin, marker: EndTxnMarker | None = None
    ) -> BatchMetadata | None:
        """Validates a batch before it is appended; changes nothing.

        Returns:
            The original batch if this one is a duplicate, otherwise None.

        Raises:
            OutOfOrderSequenceError, InvalidProducerEpochError, InvalidTxnStateError, TransactionCoordinatorFencedError.
        """
        if batch.producer_id < 0 or origin is AppendOrigin.REPLICATION:
            return None
        # Most batches simply continue their producer, which is found without unpacking its entry.
        if origin is AppendOrigin.CLIENT and marker is None and self.is_continued_by(batch):
            return None
        if (entry := self._table.read(batch.producer_id)) is None:
            # An unknown producer may have expired, so it may continue at any sequence.
            return None
        if origin is AppendOrigin.CLIENT:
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
        self, batch: RecordBatch, appended: AppendedBatch, marker: EndTxnMarker | None = None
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
        # The batch is a control batch. It has no marker if Kafka's cleaner has emptied it, and then
        # it only updates the producer's epoch and timestamp.
        entry = self._entry_at_epoch(producer_id, epoch)
        entry.last_timestamp_ms = timestamp_ms
        completed = None if marker is None else self._end_transaction(entry, marker, last_offset)
        self._table.write(entry)
        return completed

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
        """Applies an appended data batch that has a producer id, given its header fields.

        It records the batch for its producer, and opens a transaction if the batch begins one.
        """
        table, first_offset, last_offset = self._table, offsets.start, offsets.stop - 1
        self.map_end_offset = last_offset + 1
        # Fast path: `add_batch` updates the packed rows in place, and returns False if it cannot.
        # It does not handle a negative epoch, or a new producer when the table is full.
        if (
            epoch >= 0
            and (len(table) < PRODUCERS_PER_PARTITION.most or producer_id in table)
            and table.add_batch(
                producer_id,
                epoch,
                sequence,
                offsets,
                timestamp_ms,
                is_transactional=is_transactional,
            )
        ):
            if is_transactional:
                # A row's last field is the first offset of the producer's open transaction. If that
                # is this batch's offset, the batch has begun the transaction.
                row = table.own_row(producer_id)
                if row and row[-1] == first_offset:
                    self._ongoing[first_offset] = producer_id
            return
        # General path: unpack the producer's entry, change it, and write it back.
        entry = self._entry_at_epoch(producer_id, epoch)
        entry.last_timestamp_ms = timestamp_ms
        last_sequence = (
            -1 if sequence < 0 else (sequence + last_offset - first_offset) & _SEQUENCE_MASK
        )
        entry.batches.append(
            BatchMetadata(sequence, last_sequence, first_offset, last_offset, timestamp_ms)
        )
        if is_transactional and entry.txn_first_offset is None:
            entry.txn_first_offset = first_offset
            self._ongoing[first_offset] = producer_id
        table.write(entry)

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

        Its last stable offset is the first offset of the oldest transaction still open, else the
        offset after the marker.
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
        return self._table.remove_until(now_ms - expiration_ms)

    def make_room(self) -> bool:
        """Expires the oldest producers if the log has over 96 % of the producers that it may have.

        Returns whether the log was that full.

        Call this in the background, so that appends rarely have to expire producers. One new
        producer that writes to many full logs would otherwise cause a scan of all of them at once.
        """
        is_near = len(self._table) > PRODUCERS_PER_PARTITION.most * 24 // 25
        if is_near:
            self._expire_oldest()
        return is_near

    def truncate_start(self, log_start_offset: int) -> None:
        """Forgets ended transactions that are below the start of the log."""
        self._unreplicated = {
            first: last for first, last in self._unreplicated.items() if last >= log_start_offset
        }

    def _entry_at_epoch(self, producer_id: int, epoch: int) -> ProducerEntry:
        """Returns a producer's entry, advanced to `epoch` unless its own epoch is higher.

        For a new producer it creates an entry, after making room if the table is full.
        """
        if (entry := self._table.read(producer_id)) is None:
            if len(self._table) >= PRODUCERS_PER_PARTITION.most:
                self._expire_oldest()
            entry = ProducerEntry(producer_id=producer_id)
        if epoch >= entry.epoch:
            entry.move_to_epoch(epoch)
        return entry

    def _expire_oldest(self) -> None:
        """Removes producers without an open transaction, until a tenth of the limit is free.

        The limit exists because a client can invent producer ids. Those with the lowest last offset
        go first, since a client cannot choose offsets. Transactional producers go last, because
        their epochs fence older instances.
        """
        removal_order: list[tuple[bool, int, int, int]] = []
        for table_position, row in enumerate(self._table.own_rows()):
            producer_id, _, _, last_offset, _, _, coordinator_epoch, txn_first_offset = row
            if txn_first_offset >= 0:
                continue
            # A producer has a coordinator epoch once it has had a transaction marker.
            is_transactional = coordinator_epoch >= 0
            removal_order.append((is_transactional, last_offset, table_position, producer_id))
        removal_order.sort()
        excess = len(self._table) - PRODUCERS_PER_PARTITION.most * 9 // 10
        self._table.remove([producer_id for *_, producer_id in removal_order[:excess]])

    def _end_transaction(
        self, entry: ProducerEntry, marker: EndTxnMarker, marker_offset: int
    ) -> CompletedTransaction | None:
        """Applies a marker to a producer; returns the transaction that it ends, or None if none was open.

        The transaction counts as unreplicated until the high watermark passes the marker.
        """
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
    """Raises unless the batch has the next sequence, or sequence 0 in a new producer epoch.

    A producer whose epoch is not known may send any sequence.
    """
    first = batch.base_sequence
    if entry.epoch < 0:
        return
    is_new_epoch = batch.producer_epoch != entry.epoch
    in_order = first == 0 if is_new_epoch else is_next_sequence(entry.last_sequence, first)
    if not in_order:
        raise OutOfOrderSequenceError(
            f"sequence {first} of producer {batch.producer_id} epoch {batch.producer_epoch} "
            f"does not follow {entry.last_sequence} of epoch {entry.epoch}"
        )


def _check_transaction(entry: ProducerEntry, batch: RecordBatch) -> None:
    """Raises if the producer has an open transaction that the batch cannot be part of."""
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
