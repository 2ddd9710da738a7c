"""Adds the journal's entries to a tail, the in-memory log of a coordinated partition.

An entry is either a transaction marker, or says which offsets a batch got and where it is in a WAL
file.
"""

from collections.abc import Callable
from typing import Final

from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import CorruptDataError
from aquifer_core.formats.batches.batch_layout import TIMESTAMP_TYPE_MASK, TRANSACTIONAL_MASK
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.formats.batches.control_records import marker_of
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.entries import BATCH_ENTRY, CHECKED_FROM, MARKER_BYTES, Kind, Marker
from aquifer_core.journal.placeholder import file_id
from aquifer_core.ports import Clock

from aquifer_broker.log.base_state import BaseState
from aquifer_broker.log.diskless.batches import PLACE
from aquifer_broker.log.tail.segments import TailSegment
from aquifer_broker.log.values import AppendedBatch

_BATCH: Final = int(Kind.BATCH)

OnStored = Callable[[WalFileId, int, int], None]
"""A callback that receives the WAL file, position and size of each added batch."""


class EntryWriter:
    """Adds journal entries to a tail's segments, and updates its offsets, leader epochs and producer state.

    Attributes:
        last_entry: The entry that was added last; empty before the first.
    """

    __slots__ = ("_clock", "_leader_epoch", "_roll", "_segments", "_state", "last_entry")

    def __init__(
        self,
        state: BaseState,
        segments: list[TailSegment],
        clock: Clock,
        roll: Callable[[], object] | None,
    ) -> None:
        """Writes to the last of `segments`, which is the tail's own list.

        `roll` is called when that segment is full, and appends a new one. If `roll` is None, all
        entries go into the same segment.
        """
        self.last_entry = b""
        self._state = state
        self._segments = segments
        self._clock = clock
        self._roll = roll
        self._leader_epoch = -1  # That of the last batch added.

    def add(self, entries: bytes, on_stored: OnStored | None) -> None:
        """Adds the entries of batches and markers, which begin at the log end.

        The coordinator has already validated them.

        Raises:
            CorruptDataError: An entry is damaged. Those before it are added.
        """
        state, start = self._state, 0
        while start < len(entries):
            # An entry's first byte is its kind, which determines its size.
            is_batch = entries[start] == _BATCH
            size_bytes = BATCH_ENTRY.size if is_batch else MARKER_BYTES
            entry = entries[start : start + size_bytes]
            if len(entry) != size_bytes or not (is_batch or entry[0] == Kind.MARKER):
                raise self._corrupt(f"is incomplete, or of the kind {entry[0]}")
            if is_batch:
                self._add_batch(entry, on_stored)
            else:
                self._add_control(Marker.decode(entry).batch())
            self.last_entry = entry
            # Whatever is in the journal is committed.
            state.high_watermark = state.log_end_offset
            start += size_bytes

    def _add_batch(self, entry: bytes, on_stored: OnStored | None) -> None:
        """Adds the entry of a data batch to the last segment, and applies it to the producer state."""
        (
            offset,
            leader_epoch,
            entry_crc,
            attributes,
            last_offset_delta,
            time_ms,
            producer_id,
            producer_epoch,
            sequence,
            file_name,
            position,
            size_bytes,
            batch_crc,
        ) = BATCH_ENTRY.unpack(entry)
        if crc32c(entry[CHECKED_FROM:]) != entry_crc:
            raise self._corrupt("fails its checksum")
        file, end_offset = file_id(file_name), offset + last_offset_delta + 1
        # The batch's remaining fields, packed as the segment's index stores them.
        place = PLACE.pack(
            position, batch_crc, last_offset_delta, leader_epoch, attributes & TIMESTAMP_TYPE_MASK
        )
        segment = self._segment_for(offset, end_offset, leader_epoch, size_bytes, time_ms)
        segment.add_stored(end_offset, time_ms, size_bytes, file, place)
        if producer_id >= 0:
            self._state.producers.apply_records(
                producer_id,
                producer_epoch,
                sequence,
                range(offset, end_offset),
                time_ms,
                is_transactional=bool(attributes & TRANSACTIONAL_MASK),
            )
        if on_stored is not None:
            on_stored(file, position, size_bytes)

    def _add_control(self, batch: RecordBatch) -> None:
        """Adds a control batch to the last segment, and applies it to the producer state.

        The batch is a transaction marker, or a *filler*, which has no records and covers a gap in
        the offsets.
        """
        appended, producers = AppendedBatch.of(batch), self._state.producers
        offset, last_offset, size_bytes, time_ms = appended
        epoch = batch.partition_leader_epoch
        segment = self._segment_for(offset, last_offset + 1, epoch, size_bytes, time_ms)
        segment.add_control(batch)
        completed_transaction = producers.apply(batch, appended, marker_of(batch))
        if completed_transaction is not None and completed_transaction.is_aborted:
            segment.aborted.append(producers.aborted_transaction(completed_transaction))
        producers.on_high_watermark(last_offset + 1)

    def _segment_for(
        self, offset: int, end_offset: int, leader_epoch: int, size_bytes: int, time_ms: int
    ) -> TailSegment:
        """Prepares the log for a batch, and returns the segment to which the caller must add it.

        It fills any gap before the batch, rolls a full segment, updates the segment's timestamps
        and the leader epochs, and moves the log end past the batch.
        """
        state = self._state
        if offset != state.log_end_offset:
            self._fill_until(offset)
        segment = self._segments[-1]
        # `files` has one item for each batch, so it is empty only in an empty segment.
        if (
            segment.files
            and self._roll is not None
            and segment.is_full(state.config, end_offset, size_bytes, time_ms, self._clock)
        ):
            self._roll()
            segment = self._segments[-1]
        if time_ms > segment.max_timestamp_ms:
            if segment.max_timestamp_ms < 0:
                segment.first_timestamp_ms = time_ms
            segment.max_timestamp_ms = time_ms
        if not segment.files:
            segment.started_ms = self._clock.now_ms()
        if leader_epoch != self._leader_epoch:
            self._leader_epoch = leader_epoch
            latest = state.leader_epochs.latest
            if leader_epoch > (-1 if latest is None else latest.epoch):
                state.leader_epochs.assign(leader_epoch, offset)
        state.log_end_offset = end_offset
        return segment

    def _fill_until(self, offset: int) -> None:
        """Fills the offsets from the log end up to `offset` with batches that have no records.

        A rebuild of the database can leave a gap in the offsets. Once the gap is filled, each
        segment begins where the previous one ends, and a consumer inside the gap can advance.
        """
        if offset < self._state.log_end_offset:
            raise self._corrupt(f"begins at offset {offset}")
        while gap := range(self._state.log_end_offset, offset):
            self._add_control(filler(gap, self._leader_epoch))
            self._segments[-1].has_fillers = True

    def _corrupt(self, problem: str) -> CorruptDataError:
        state = self._state
        return CorruptDataError(
            f"the journal's entry for offset {state.log_end_offset} of {state.topic_id_partition} {problem}"
        )
