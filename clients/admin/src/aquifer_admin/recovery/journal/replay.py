"""Replays one coordinated partition's log for a rebuild of the journal, without I/O.

A log has a tiered part, which is in segments, followed by the journal's entries. An entry is an
encoded batch or transaction marker; its first byte is its `Kind`. A batch's entry is a placeholder
that points into a WAL file. The mirror is the journal's copy in the bucket, and may lack recent
entries or have gaps. An undecided batch is in a WAL file, but has no entry. The manifest is the
cluster manifest, from which group offsets were restored. A notice is another shard's record of a
marker that this log was to get. The rules J7 and J10 are in docs/internals/coordinator.md.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.cluster_metadata.recovery import EPOCH_GAP
from aquifer_core.cluster_metadata.transactions import Decision
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.formats.batches.record_batch import (
    RecordBatch,
    TimestampType,
    patch_header,
    patch_max_timestamp_and_type,
)
from aquifer_core.formats.log_dir.producer_rows import with_timestamp
from aquifer_core.journal.entries import Bounds, Kind, Marker, Notice, batch_of
from aquifer_core.journal.placeholder import Coordinates, coordinates_of
from aquifer_core.producers.entry import ProducerEntry
from aquifer_core.producers.errors import (
    InvalidTxnStateError,
    OutOfOrderSequenceError,
    ProducerError,
)
from aquifer_core.producers.state import ProducerState
from aquifer_core.producers.values import AppendedBatch, AppendOrigin

from aquifer_admin.recovery.journal.holes import Placement, follows
from aquifer_admin.recovery.journal.spool import Undecided
from aquifer_admin.recovery.journal.stale import Verdict
from aquifer_admin.recovery.journal.tiered import TieredPart

# Brokers lead at `EPOCH_GAP` above the leader epoch that a rebuild has recorded, and the next
# rebuild may find no trace of that epoch.
_EPOCH_STEP: Final = 2 * EPOCH_GAP


@dataclass(slots=True, kw_only=True)
class Evidence:
    """What is known of a log besides its entries.

    Attributes:
        manifest_epoch: The log's leader epoch when the restored group offsets were committed.
        leader_epoch: The highest leader epoch that any source names.
        end_offset: An offset that the mirror is known to have reached.
        released_offset: An offset below which no WAL file was needed any more.
        log_append_time: The topic's timestamp type; None if it leaves that to the brokers.
        displaced_aborts: By producer id, the offsets of abort markers that a later coordinator assigned again.
        decisions: The transaction outcomes in the manifest. Their markers, if any, are at or after `decided_from`.
        accepted: The offsets whose loss an operator has accepted.
        uncertain_from: An earlier attempt may have assigned the offsets from this one on.
    """

    manifest_epoch: int = 0
    leader_epoch: int = 0
    start_offset: int = 0
    end_offset: int = 0
    released_offset: int = 0
    log_append_time: bool | None = None
    displaced_aborts: dict[int, list[int]] = field(default_factory=dict)
    decisions: Sequence[Decision] = ()
    decided_from: int = 0
    accepted: Sequence[range] = ()
    is_compacted: bool = False
    uncertain_from: int | None = None


class LogReplay:
    """Rebuilds one log. Exhaust `mirrored` and then `unmirrored`, which yield the entries that
    follow the tiered part.

    Attributes:
        rewind_offset: Records from this offset on may have had other offsets when the restored
            group offsets were committed.
        reordered_from: The first offset that this rebuild assigned; None if it assigned none.
        appended: The offsets of the batches that the mirror lacks, and that follow its end.
        left_out: The number of stored batches that are duplicates, or that a commit would refuse.
        stale: The file of each batch that is left out because acknowledged ones have overtaken it.
        overtaken: The offsets of such batches that are appended.
        overwriting: The offsets among them that undo later writes of their keys.
        unreadable: The offsets whose WAL files are missing.
        newest_ms, unbroken_ms: The largest timestamp of the readable entries, and of those before
            the first loss; -1 for none.
    """

    def __init__(
        self,
        evidence: Evidence,
        tiered: TieredPart,
        producers: ProducerState,
        files: Container[WalFileId],
    ) -> None:
        """`producers` is the state at the end of the tiered part, and `files` are the WAL files in the bucket."""
        self.producers = producers
        self.end_offset = tiered.end_offset
        self.gaps = list(tiered.gaps)
        self.damage: list[str] = []
        self.rewind_offset: int | None = None
        self.reordered_from: int | None = None
        self.appended = range(0)
        self.left_out = 0
        self.stale: list[WalFileId] = []
        self.overtaken: list[range] = []
        self.overwriting: list[range] = []
        self.unreadable: list[range] = []
        self.newest_ms = self.unbroken_ms = -1
        self._evidence = evidence
        self._tiered = tiered
        self._files = files
        # The first offset in each missing WAL file.
        self._missing_files: dict[WalFileId, int] = {}
        self._leader_epoch = evidence.leader_epoch
        # Whether the last batch has the timestamp type `LogAppendTime`.
        self._has_append_time = False
        # The end offset and leader epoch of the last entry. `end_offset` also counts a final gap.
        self._last_end, self._last_epoch = tiered.end_offset, max(tiered.released_epoch, 0)
        # The producers whose open transaction may have an abort marker in a gap.
        self._maybe_aborted: set[int] = set()
        # The undecided batches that belong in gaps, split into live and deleted ones.
        self._placement = Placement()
        # The undecided batches that were put into a gap or found to be deleted.
        self._handled_placeholders: set[bytes] = set()
        # `producers` reflects every marker from this offset on.
        self._known_from = 0 if len(producers) else tiered.end_offset

    @property
    def bounds(self) -> Bounds:
        """The bounds of the rebuilt log."""
        tiered = self._tiered
        return Bounds(
            self._leader_epoch, tiered.start_offset, tiered.released_offset, tiered.released_epoch
        )

    @property
    def open_transactions(self) -> int:
        """The number of transactions that are still open after the replay. An operator must end them."""
        return len(self._open_producers())

    def mirrored(
        self, entries: Iterable[bytes], placement: Placement | None = None
    ) -> Iterator[bytes]:
        """Replays the mirrored entries after the tiered part, and yields those that the journal needs.

        The entries keep their offsets, also after a gap. `placement` has the undecided batches that
        belong in gaps. Its live batches get new entries there, which are yielded too. Its deleted
        batches were below the log start, and are left out.
        """
        log_start = self._tiered.start_offset
        self._placement = placement or Placement()
        self._handled_placeholders.update(
            each.stored.placeholder for each in self._placement.deleted
        )
        self.left_out += len(self._placement.deleted)
        for mirrored_entry in entries:
            batch = batch_of(mirrored_entry)
            if batch.base_offset < self.end_offset:
                continue  # The entry contradicts a segment. The rest of its offsets are a gap.
            yield from self._skip_to(batch.base_offset)
            # From this offset on, an earlier attempt at the rebuild may have chosen the order.
            if batch.base_offset == self._evidence.uncertain_from:
                self._note_reordering(batch.base_offset)
            entry = (
                self._safe_marker(mirrored_entry)
                if mirrored_entry[0] == Kind.MARKER
                else mirrored_entry
            )
            self._append(entry)
            # The journal needs no entry for released offsets, which are tiered or deleted.
            if self.end_offset > self._tiered.released_offset:
                self._check(entry, batch)
                yield entry
        yield from self._skip_to(max(log_start, self._evidence.end_offset))

    def unmirrored(
        self,
        batches: Iterable[Undecided],
        now_ms: int,
        verdicts: Mapping[Coordinates, Verdict] | None = None,
        notices: Iterable[Notice] = (),
    ) -> Iterator[bytes]:
        """Appends the undecided batches after the mirrored entries, and yields the new entries.

        It first ends the open transactions whose outcome is known. The new entries get a new leader
        epoch, so that consumers that have read beyond the mirror notice the change.

        No marker follows an appended transactional batch, because the outcome of its transaction is
        unknown.

        `verdicts` marks the batches that would undo later writes to a compacted topic. A
        `SUPERSEDED` batch is left out, because later writes have all its keys. A `LEAVE_OUT` batch
        is left out only if the mirror has no gap in this log, because otherwise it may have been
        acknowledged.
        """
        # The mirror is whole if no gap reaches beyond the tiered part.
        is_whole = not without(self.gaps, [range(self._tiered.end_offset)])
        self._leader_epoch += _EPOCH_STEP
        mirrored_end, epoch = self.end_offset, self._leader_epoch
        if self.rewind_offset is None:
            self.rewind_offset = mirrored_end
        yield from self._noticed_markers(notices, now_ms)
        for producer in self._open_producers():
            if (committed := self._outcome(producer)) is not None:
                yield self._end(producer, epoch, now_ms, commit=committed)
        for stored in batches:
            if stored.placeholder in self._handled_placeholders or not self._is_admitted(
                stored, is_whole=is_whole
            ):
                continue
            coordinates = coordinates_of(RecordBatch(stored.placeholder))
            verdict = verdicts.get(coordinates) if verdicts else None
            can_leave_out = verdict is Verdict.SUPERSEDED or (
                verdict is Verdict.LEAVE_OUT and is_whole
            )
            # A batch that had offsets before a database failover was acknowledged, and must stay.
            if can_leave_out and not stored.was_accepted:
                self.stale.append(coordinates.file)
                continue
            self._note_reordering(mirrored_end)
            first = self.end_offset
            self._append(entry := self._placed(stored, epoch))
            self._check(entry, batch_of(entry))
            self.appended = range(self.appended.start if self.appended else first, self.end_offset)
            self._note_overtaken(range(first, self.end_offset), verdict)
            yield entry
        if self.gaps and self._last_end < self.gaps[-1].stop == self.end_offset:
            # The log ends with a gap. A broker takes the log's end from its last entry, so a
            # padding marker is put at the gap's last offset.
            yield Marker.padding(self.end_offset - 1, epoch).encode()
        # The coordinator expires a producer by the time of its last append. Without `LogAppendTime`
        # the batches do not show that time, so every producer counts as having appended just now.
        if not self._has_append_time:
            stamped = with_timestamp(self.producers.to_snapshot(), now_ms)
            self.producers = ProducerState.from_snapshot(self.producers.map_end_offset, stamped)
        if missing := self._missing_files:
            file, offset = next(iter(missing.items()))
            self.damage.append(
                f"WAL file {file}, which has offset {offset}, is missing"
                + (f", as are {len(missing) - 1} more" if len(missing) > 1 else "")
            )

    def _note_reordering(self, offset: int) -> None:
        if self.reordered_from is None:
            self.reordered_from = offset
        if self.rewind_offset is None:
            self.rewind_offset = offset

    def _note_overtaken(self, offsets: range, verdict: Verdict | None) -> None:
        if verdict is not None:
            self.overtaken.append(offsets)
            if verdict is not Verdict.APPEND:
                self.overwriting.append(offsets)

    def _open_producers(self) -> list[ProducerEntry]:
        ids = [producer_id for producer_id, _ in self.producers.open_transactions()]
        return list(filter(None, map(self.producers.get, ids)))

    def _outcome(self, producer: ProducerEntry) -> bool | None:
        """Returns whether a transaction that is open at the mirror's end committed; None if unknown.

        The answer comes from the transaction outcomes in the manifest (`decisions`), or else from
        the producer state of the last segment. A matching decision also updates the producer's
        coordinator epoch. The outcome is unknown if a gap may hide an abort marker of the producer.
        """
        if producer.producer_id in self._maybe_aborted:
            return None
        # A decision's marker, if it was written, is at or after `decided_from`. Unless the replay
        # has seen all markers from there on, the decision may belong to an earlier transaction.
        if self._known_from <= self._evidence.decided_from:
            for decision in self._evidence.decisions:
                if decision.producer_id == producer.producer_id and decision.decides(
                    producer.epoch, producer.coordinator_epoch
                ):
                    producer.coordinator_epoch = decision.coordinator_epoch
                    return decision.committed
        return producer.txn_committed

    def _noticed_markers(self, notices: Iterable[Notice], now_ms: int) -> Iterator[bytes]:
        """Appends and yields the markers that notices supply for transactions that are still open.

        A notice counts only if it certainly belongs to the open transaction (rule J10).
        """
        mirrored_end = self.end_offset
        for notice in notices:
            producer = self.producers.peek(notice.producer_id)
            if producer is None or (txn_start := producer.txn_first_offset) is None:
                continue
            aborts = self._evidence.displaced_aborts.get(producer.producer_id, ())
            if (
                # The transaction began before the decision, and all its batches were replayed.
                txn_start < notice.end_offset <= mirrored_end
                # These are the epoch checks of any marker. They refuse a former coordinator.
                and notice.batch_epoch <= producer.epoch <= notice.producer_epoch
                and notice.coordinator_epoch >= producer.coordinator_epoch
                # If a gap hides the transaction's marker, the notice may be of the next one.
                and producer.producer_id not in self._maybe_aborted
                # A commit must not include records whose abort marker was lost in a failover.
                and not (notice.commit and any(txn_start < offset for offset in aborts))
            ):
                identity = notice.producer_id, notice.producer_epoch, notice.coordinator_epoch
                marker = Marker(
                    self.end_offset, self._leader_epoch, now_ms, *identity, notice.commit
                )
                self._append(entry := marker.encode())
                yield entry

    def _end(
        self, producer: ProducerEntry, leader_epoch: int, time_ms: int, *, commit: bool
    ) -> bytes:
        """Appends a marker that ends the producer's open transaction, and returns its entry."""
        epochs = producer.epoch, max(producer.coordinator_epoch, 0)
        self._append(
            entry := Marker(
                self.end_offset, leader_epoch, time_ms, producer.producer_id, *epochs, commit
            ).encode()
        )
        return entry

    def _skip_to(self, offset: int) -> Iterator[bytes]:
        """Advances the log to `offset` across offsets that have no entries; yields what fills them.

        Undecided batches that belong there are placed first, and the remaining offsets are recorded
        as a gap. Open transactions with a known outcome get their markers in the gap. Any other
        open transaction is noted as possibly aborted, because the gap may hide its marker.
        """
        log_start = self._tiered.start_offset
        if offset <= self.end_offset:
            return
        if self.end_offset < log_start:
            # The replay skips deleted offsets, so the producer state from before them is outdated.
            self.producers = ProducerState()
        if offset > log_start:
            # The first batch to place may begin `overhang` offsets below the log start.
            self.end_offset = max(self.end_offset, log_start - self._placement.overhang)
            yield from self._fill(offset)
        if gap := range(max(self.end_offset, log_start), offset):
            self.gaps.append(gap)
        for producer in self._open_producers():
            if (
                producer.txn_committed is None
                or self.end_offset == offset  # No offset is left for a marker.
                or producer.producer_id in self._maybe_aborted
            ):
                self._maybe_aborted.add(producer.producer_id)
            else:
                # The marker's time is unknown, which -1 stands for.
                yield self._end(producer, self._last_epoch, -1, commit=producer.txn_committed)
        self.end_offset = self._known_from = offset

    def _fill(self, end_offset: int) -> Iterator[bytes]:
        """Puts undecided batches into the gap between the log's current end and `end_offset`.

        Yields their entries. A batch is placed if the whole gap lies within its possible offsets,
        it is no duplicate, and there is room for it. The original order among producers is unknown,
        so consumer groups are rewound to the start of the gap.
        """
        blocked_producers = set()
        for candidate in self._placement.live:
            batch, first = candidate.batch, self.end_offset
            can_be_here = candidate.start_offset <= first and end_offset <= candidate.end_offset
            if not (can_be_here and self._is_new(batch)) or batch.producer_id in blocked_producers:
                continue
            if first + candidate.size > end_offset:
                # The batch has no room, and its producer's later batches must not come before it.
                blocked_producers.add(batch.producer_id)
            else:
                self._note_reordering(first)
                self._handled_placeholders.add(candidate.stored.placeholder)
                self._append(entry := self._placed(candidate.stored, self._last_epoch))
                self._check(entry, batch_of(entry))
                yield entry

    def _is_new(self, batch: RecordBatch) -> bool:
        """Whether a batch comes after all that the log has of its producer."""
        known = self.producers.peek(batch.producer_id)
        if known is None or known.epoch != batch.producer_epoch:
            return known is None or known.epoch < batch.producer_epoch
        return follows(batch.base_sequence, known.last_sequence)

    def _safe_marker(self, entry: bytes) -> bytes:
        """Returns a marker's entry, with a commit turned into an abort if the commit is unsafe.

        It is unsafe if an earlier abort marker of the producer may be lost, because the commit
        would then include the aborted records.
        """
        marker = Marker.decode(entry)
        producer = self.producers.peek(marker.producer_id)
        txn_start = None if producer is None else producer.txn_first_offset
        aborts = self._evidence.displaced_aborts.get(marker.producer_id, [])
        # An abort marker may be lost in a gap, or a database failover may have displaced it from
        # within this transaction's offsets.
        maybe_aborted = marker.producer_id in self._maybe_aborted or (
            txn_start is not None and any(txn_start < offset <= marker.offset for offset in aborts)
        )
        self._maybe_aborted.discard(marker.producer_id)
        if not (marker.commit and maybe_aborted):
            return entry
        self.damage.append(
            f"the transaction of producer {marker.producer_id} at offsets {txn_start}-{marker.offset}"
            " is aborted, because a part of it may have been"
        )
        return marker._replace(commit=False).encode()

    def _is_admitted(self, stored: Undecided, *, is_whole: bool) -> bool:
        """Whether an undecided batch passes the producer checks. If not, it is counted as left out.

        Duplicates and fenced batches fail. `is_whole` says that the mirror has no gap in this log;
        otherwise a non-transactional batch may skip sequence numbers.
        """
        batch = RecordBatch(stored.placeholder)
        try:
            # `check` returns None unless the batch is a duplicate.
            is_admitted = self.producers.check(batch, AppendOrigin.CLIENT) is None
        except InvalidTxnStateError:
            # The marker between two transactions was not mirrored, so both stay open as one.
            is_admitted = batch.is_transactional
        except ProducerError as error:
            # A skipped sequence number is excused if the producer's earlier batches may be lost in
            # a gap. A transactional batch is not excused, because the gap may also hide a marker.
            is_admitted = (
                isinstance(error, OutOfOrderSequenceError)
                and not (is_whole or batch.is_transactional)
                and self._is_new(batch)
            )
            if stored.was_accepted and not is_admitted:
                self.damage.append(
                    f"the batch that had offset {batch.base_offset} before a database failover is"
                    f" left out: {error.message}"
                )
        self.left_out += not is_admitted
        return is_admitted

    def _placed(self, stored: Undecided, leader_epoch: int) -> bytes:
        is_set = self._evidence.log_append_time
        is_stamped = self._has_append_time if is_set is None else is_set
        time_ms = stored.time_ms if is_stamped else None
        return placed_entry(stored.placeholder, self.end_offset, leader_epoch, time_ms)

    def _append(self, entry: bytes) -> None:
        """Applies an entry to the producer state, the end offset and the leader epoch."""
        batch = batch_of(entry)
        marker = Marker.decode(entry).record if entry[0] == Kind.MARKER else None
        self.producers.apply(batch, AppendedBatch.of(batch), marker)
        self.end_offset = self._last_end = batch.next_offset
        self._last_epoch = batch.partition_leader_epoch
        self.producers.on_high_watermark(self.end_offset)
        self._leader_epoch = max(self._leader_epoch, batch.partition_leader_epoch)
        if marker is None:
            self._has_append_time = batch.timestamp_type is TimestampType.LOG_APPEND_TIME

    def _check(self, entry: bytes, batch: RecordBatch) -> None:
        """Updates the rewind offset, the timestamps and the unreadable offsets for a new entry.

        A batch is unreadable if its WAL file is missing, unless an operator has accepted its loss.
        """
        # A rebuild raises the leader epoch by at least `EPOCH_GAP`. So a batch with such an epoch
        # may have got its offsets from a rebuild after the manifest, which makes group offsets
        # doubtful.
        may_follow_rebuild = (
            batch.partition_leader_epoch >= self._evidence.manifest_epoch + EPOCH_GAP
        )
        if may_follow_rebuild and self.rewind_offset is None:
            self.rewind_offset = batch.base_offset
        if entry[0] != Kind.BATCH:
            return
        accepted = self._evidence.accepted
        if (file := coordinates_of(batch).file) in self._files:
            self.newest_ms = max(self.newest_ms, batch.max_timestamp_ms)
            has_loss = self.unreadable or (self.gaps and without(self.gaps, accepted))
            if not has_loss:
                self.unbroken_ms = self.newest_ms
        elif not any(batch.last_offset in gap for gap in accepted):
            self._missing_files.setdefault(file, batch.base_offset)
            self.unreadable.append(range(batch.base_offset, batch.next_offset))


def placed_entry(
    placeholder: bytes, offset: int, leader_epoch: int, append_time_ms: int | None
) -> bytes:
    """Returns the journal entry that puts a stored batch at an offset."""
    placed = bytearray(placeholder)
    patch_header(placed, 0, offset, leader_epoch)
    if append_time_ms is not None:
        patch_max_timestamp_and_type(placed, 0, append_time_ms)
    return bytes((Kind.BATCH,)) + placed
