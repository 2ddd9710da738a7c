"""Turns the batches of a link's source cluster into the next segment of the copied partition.

The batches keep their offsets and their leader epochs.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import IO, Final

from aquifer_core.config.definitions import INT_MAX
from aquifer_core.errors import CorruptRecordError, ErrorReason, PreconditionError
from aquifer_core.formats.batches.control_records import (
    ControlRecordType,
    EndTxnMarker,
    encode_end_txn_batch,
    marker_of,
)
from aquifer_core.formats.batches.filler import filler, is_filler
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.formats.log_dir.leader_epoch_checkpoint import format_leader_epochs
from aquifer_core.formats.log_dir.producer_snapshot import ProducerSnapshotEntry, encode_snapshot
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.segment import LogSegmentData, RemoteLogSegmentMetadata

from aquifer_manager.domain.rewrite.segment_file import SegmentFile

_INDEX_INTERVAL_BYTES: Final = 4096
_MAGIC_POSITION: Final = 16
_MAX_EPOCHS: Final = 1000
_NO_BROKER: Final = -1
_ABORT: Final = EndTxnMarker(control_type=ControlRecordType.ABORT, coordinator_epoch=0)


class DivergedError(PreconditionError):
    """The source's log does not continue the copy."""

    default_reason = ErrorReason.OFFSET_CONSTRAINT


@dataclass(slots=True, kw_only=True)
class CopyEnd:
    """The state at the end of a copied partition, which its last segment stores.

    Attributes:
        offset: The next offset to copy.
        lineage: The source's leader epochs. A gap belongs to the epoch before it.
        transactions: The open transactions, by producer id. No other producer is kept, because this
            cluster may hand out its id too.
    """

    offset: int
    lineage: LeaderEpochCache = field(default_factory=LeaderEpochCache)
    transactions: dict[int, ProducerSnapshotEntry] = field(default_factory=dict)


class NextSegment:
    """A segment that is being assembled. Its methods block on the scratch file.

    Attributes:
        end: The log's end with this segment.
        beyond: Set if the next batch does not fit: its base offset.
        written_offset: The last offset of its last batch that is not a marker; -1 if there is none.
    """

    def __init__(
        self, log_start_offset: int, before: CopyEnd, last_epoch: int, file: IO[bytes]
    ) -> None:
        """Begins an empty segment in the scratch `file`, after `before`, the log's present end.

        `last_epoch` is the highest leader epoch that the log has ever had, or -1.
        """
        self.end = CopyEnd(
            offset=before.offset,
            lineage=LeaderEpochCache(before.lineage.entries),
            transactions=dict(before.transactions),
        )
        self.end.lineage.truncate_from_start(log_start_offset)
        self.beyond: int | None = None
        self.written_offset = -1
        self._start = before.offset
        self._is_first = log_start_offset == before.offset  # The log is empty so far.
        self._epoch = max(last_epoch, 0)  # The leader epoch at the log's end.
        self._epochs: dict[int, int] = {}  # The start offset of each leader epoch in this segment.
        self._scratch = file
        self._file: SegmentFile | None = None

    @property
    def size_bytes(self) -> int:
        """The bytes of its batches."""
        return self._file.size_bytes if self._file else 0

    def add(self, data: bytes, until: int) -> bool:
        """Appends the whole batches in `data`, a fetch's response, until the log reaches offset `until`.

        It skips batches that the log already has. It stops and sets `beyond` at a batch that would
        exceed the segment's limit of relative offsets or leader epochs.

        Returns:
            Whether compaction has removed a record among the batches.

        Raises:
            DivergedError: The batches do not continue the log.
            CorruptRecordError: They are malformed, or in a format before version 2.
        """
        is_compacted, position = False, 0
        try:
            for batch in iter_batches(data):
                position += batch.size_bytes
                if self.end.offset >= until:
                    break
                if batch.last_offset < self.end.offset:
                    continue
                if batch.last_offset - self._start > INT_MAX or len(self._epochs) >= _MAX_EPOCHS:
                    self.beyond = batch.base_offset
                    break
                # Compaction shows as a gap before the batch, or as fewer records than offsets.
                is_compacted |= batch.base_offset > self.end.offset
                is_compacted |= batch.record_count <= batch.last_offset_delta
                self._append(batch)
        except CorruptRecordError as error:
            # An old message format also looks corrupt. The magic byte tells the two cases apart.
            magic = data[position + _MAGIC_POSITION :][:1]
            if magic not in (b"\0", b"\1"):
                raise
            raise CorruptRecordError(
                f"the records at offset {self.end.offset} have message format v{magic[0]}, and only v2 can be copied;"
                " delete them at the source, or let them expire"
            ) from error
        return is_compacted

    def fill(self, until: int, leader_epoch: int) -> None:
        """Appends a batch without records for offsets that compaction has emptied, at most `MAX_FILLED` of them."""
        self._append(filler(range(self.end.offset, until), leader_epoch))

    def abort_transactions(self, leader_epoch: int, now_ms: int) -> None:
        """Appends an abort marker for each open transaction.

        The markers get `leader_epoch`, which is an epoch of this cluster and not of the source.
        Later batches of the source thus cannot be mistaken for a continuation of this log.
        """
        for producer in list(self.end.transactions.values()):
            marker = encode_end_txn_batch(
                _ABORT,
                base_offset=self.end.offset,
                timestamp_ms=now_ms,
                producer_id=producer.producer_id,
                producer_epoch=producer.producer_epoch,
                partition_leader_epoch=leader_epoch,
            )
            self._append(RecordBatch(marker))

    def finish(
        self, where: TopicIdPartition, now_ms: int
    ) -> tuple[RemoteLogSegmentMetadata, LogSegmentData]:
        """Returns the segment's metadata, with a new id, and its data. The segment must have a batch."""
        file = self._file
        assert file is not None
        metadata = RemoteLogSegmentMetadata(
            segment_id=RemoteLogSegmentId.generate(where),
            start_offset=self._start,
            end_offset=self.end.offset - 1,
            broker_id=_NO_BROKER,
            max_timestamp_ms=file.max_timestamp_ms,
            event_timestamp_ms=now_ms,
            segment_size_bytes=file.size_bytes,
            segment_leader_epochs=self._epochs,
            txn_index_empty=not file.aborted,
        )
        return metadata, file.data(
            producer_snapshot=encode_snapshot(self.end.transactions.values()),
            leader_epochs=format_leader_epochs(self.end.lineage.entries),
        )

    def _append(self, batch: RecordBatch) -> None:
        """Appends a batch, and updates the leader epochs and open transactions.

        The first batch creates the file. Raises `DivergedError` if the offset or leader epoch goes
        back.
        """
        base_offset, epoch = batch.base_offset, batch.partition_leader_epoch
        if self._file is None and self._is_first:
            # DeleteRecords can put the log start inside a batch, which is copied whole.
            self._start = self.end.offset = min(self._start, base_offset)
            self.end.lineage.clear()
        # A batch without a leader epoch has -1, and counts as part of the present epoch.
        if base_offset < self.end.offset or 0 <= epoch < self._epoch:
            raise DivergedError(
                f"the source has a batch of leader epoch {epoch} at offset {base_offset},"
                f" which does not continue the copy's epoch {self._epoch} at offset {self.end.offset}"
            )
        if self._file is None:
            self._file = SegmentFile(self._start, (), self._scratch, _INDEX_INTERVAL_BYTES)
            # The previous epoch continues, unless a new one begins at the segment's first offset.
            if base_offset > self._start or epoch <= self._epoch:
                self._begin_epoch(LeaderEpochEntry(self._epoch, self._start))
        if epoch > self._epoch:
            self._begin_epoch(LeaderEpochEntry(epoch, base_offset))
        if batch.is_transactional or batch.is_control:
            self._note_transaction(batch, self._file)
        if not batch.is_control:
            self.written_offset = batch.last_offset
        self._file.append(batch)
        self.end.offset = batch.next_offset

    def _begin_epoch(self, entry: LeaderEpochEntry) -> None:
        self._epoch = entry.epoch
        self._epochs[entry.epoch] = entry.start_offset
        self.end.lineage.assign(entry.epoch, entry.start_offset)

    def _note_transaction(self, batch: RecordBatch, file: SegmentFile) -> None:
        """Updates the open transactions for a transactional batch or a marker, as a replica does.

        An abort marker also adds an entry to the segment's transaction index. A batch that
        compaction has emptied opens no transaction, because its marker may be gone.
        """
        transactions, producer_id = self.end.transactions, batch.producer_id
        open_transaction = transactions.get(producer_id)
        if not batch.is_control:
            if batch.record_count:
                first_offset = batch.base_offset
                if open_transaction:
                    first_offset = open_transaction.current_txn_first_offset
                transactions[producer_id] = ProducerSnapshotEntry(
                    producer_id,
                    batch.producer_epoch,
                    batch.last_sequence,
                    batch.last_offset,
                    batch.last_offset_delta,
                    batch.max_timestamp_ms,
                    current_txn_first_offset=first_offset,
                )
        elif open_transaction is not None:
            if (marker := marker_of(batch)) is None:
                raise DivergedError(
                    "compaction at the source has removed the outcome of the transaction at "
                    f"offset {open_transaction.current_txn_first_offset}"
                )
            del transactions[producer_id]
            if marker.control_type is ControlRecordType.ABORT:
                file.aborted[batch.base_offset] = AbortedTransaction(
                    producer_id=producer_id,
                    first_offset=open_transaction.current_txn_first_offset,
                    last_offset=batch.base_offset,
                    last_stable_offset=_stable_offset(transactions.values(), batch.next_offset),
                )


def has_offset(data: bytes, offset: int) -> bool:
    """Whether a fetch's response reaches an offset.

    One that cannot be read counts, so that `NextSegment.add` explains it.
    """
    try:
        return any(batch.last_offset >= offset for batch in iter_batches(data))
    except CorruptRecordError:
        return True


def may_be_same_batch(ours: RecordBatch, theirs: RecordBatch) -> bool:
    """Returns False if the copy's and the source's batches for one offset prove different histories.

    Either side may have compacted the batch or dropped it, so checksums are compared only if both
    batches are untouched. A filler, a batch without records that stands for dropped batches, proves
    nothing.
    """
    if is_filler(ours) or is_filler(theirs):
        return True
    if ours.last_offset < theirs.base_offset or theirs.last_offset < ours.base_offset:
        return True  # They do not overlap, so one side has dropped the batch that the other has.
    if _origin(ours) != _origin(theirs):
        return False
    # Compaction changes the checksum when it removes a record or sets a delete horizon.
    are_untouched = all(
        batch.record_count > batch.last_offset_delta and not batch.has_delete_horizon
        for batch in (ours, theirs)
    )
    return not are_untouched or ours.crc == theirs.crc


def _origin(batch: RecordBatch) -> tuple[int, ...]:
    """The fields that compaction keeps."""
    return batch.base_offset, batch.last_offset, batch.producer_id, batch.base_sequence


def _stable_offset(transactions: Iterable[ProducerSnapshotEntry], end_offset: int) -> int:
    return min((entry.current_txn_first_offset for entry in transactions), default=end_offset)
