"""One partition in the coordinator's memory.

An *entry* is the journal's record of one batch or transaction marker. A checkpoint *saves* a log:
it stores the new entries in *chunks*, and the log's *producers* (its producer state) either as a
whole snapshot or as the changes since the last checkpoint.
"""

from array import array
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.batches.batch_layout import TRANSACTIONAL_MASK, Field
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.entries import Bounds, Kind, Marker, batch_of
from aquifer_core.journal.following import encode_update
from aquifer_core.journal.store import Chunk, StoredLog
from aquifer_core.journal.stubs import INVALID_SNAPSHOT, SMALL_SNAPSHOT_BYTES, stub_size
from aquifer_core.producers.state import ProducerState
from aquifer_core.producers.values import AppendedBatch

_CHUNK_ENTRIES: Final = 8_000
_UPDATE_ENTRIES: Final = 8_000
_ENTRIES_PER_STEP: Final = 1_000
# Twice this, and the chunks and changed producers of the largest backlog, stay below the limit of a checkpoint.
_BUDGET_BYTES: Final = 64 << 20
_MARKER: Final = int(Kind.MARKER)
_ATTRIBUTES: Final = int(Field.ATTRIBUTES)
_LAST_OFFSET_DELTA: Final = int(Field.LAST_OFFSET_DELTA)
_PRODUCER_ID: Final = int(Field.PRODUCER_ID)


class PublishedState(NamedTuple):
    """The state of a log as far as the journal holds it. Every change gives it a new `version`."""

    version: int
    bounds: Bounds
    end_offset: int


class SnapshotBudget:
    """Limits the whole snapshots in one checkpoint. A log that gets none stores only its changed producers.

    Small and large snapshots have separate budgets, so that the many small ones cannot put off the large ones for ever.
    """

    def __init__(self) -> None:
        self._left_bytes = [_BUDGET_BYTES, _BUDGET_BYTES]

    def take(self, size_bytes: int) -> bool:
        """Returns whether a snapshot may be stored, and if so counts it."""
        is_large = size_bytes > SMALL_SNAPSHOT_BYTES
        if self._left_bytes[is_large] <= 0:
            return False
        self._left_bytes[is_large] -= size_bytes
        return True


class CoordinatedLog:
    """A partition's end offset, producer state and recent entries.

    This state is ahead of the journal, so brokers see only `published`.

    Attributes:
        tail_offset: Entries from this offset on are in memory, and earlier ones are in chunks.
        producers: The producer state. It is empty, and not to be used, unless `has_producers`.
        has_producers: Whether the producers are loaded. A large snapshot is loaded only when a
            producer writes to the log.
        stored_bytes: The size of the stored producers, including their outdated entries.
        is_due_whole: Whether the next checkpoint should store a whole snapshot of the producers.
        patient_until_ms: Until this time, a batch may keep waiting for its predecessor, because
            that predecessor was deferred while the producers were loading.
    """

    __slots__ = (
        "_ends",
        "_entries",
        "_first_wal_epoch",
        "_saved",
        "_unapplied",
        "_update",
        "_update_offset",
        "_update_version",
        "bounds",
        "end_offset",
        "has_producers",
        "is_due_whole",
        "key",
        "last_wal_epoch",
        "patient_until_ms",
        "producers",
        "published",
        "stored_bytes",
        "tail_offset",
    )

    def __init__(self, stored: StoredLog, version: int) -> None:
        """Creates the log from its state at the last checkpoint.

        In place of a large producer snapshot, `stored` may have a stub that only states its size.
        The producers are then not loaded. A corrupt snapshot also counts as not loaded, so that
        `load_producers` reports it later.
        """
        self.key, self.bounds, self.end_offset, snapshot = stored
        omitted_bytes = stub_size(snapshot)
        self.stored_bytes = len(snapshot) if omitted_bytes is None else omitted_bytes
        self.producers = ProducerState()
        self.has_producers = not snapshot  # Without a snapshot, there is nothing to load.
        if snapshot and omitted_bytes is None:  # The snapshot is not a stub.
            with suppress(CorruptIndexError):
                self.producers = ProducerState.from_snapshot(self.end_offset, snapshot)
                self.has_producers = True
        self.producers.forget_changes()
        self.is_due_whole = False
        self.patient_until_ms = 0
        self.published = PublishedState(version, self.bounds, self.end_offset)
        self.tail_offset = self.end_offset
        # The range of WAL epochs that the next chunks record, which keeps those WAL files.
        self.last_wal_epoch = 0
        self._first_wal_epoch = 0
        self._entries: list[bytes] = []
        # The offset after each entry.
        self._ends = array("q")
        # The number of leading entries that the checkpoint in progress has saved.
        self._saved = 0
        # Replayed entries with their times, to be applied to the producers once those are loaded.
        self._unapplied: list[tuple[bytes, int]] | None = None
        # The last result of `update_from`, with the offset and version for which it is valid.
        self._update, self._update_offset, self._update_version = b"", -1, -1

    @property
    def has_unapplied(self) -> bool:
        """Whether the producers must be loaded before the log can be saved."""
        return self._unapplied is not None

    def load_producers(self, snapshot: bytes) -> Iterator[None]:
        """Loads the producers from their stored snapshot, and applies the entries replayed since.

        This generator yields between short steps, and changes the log only in the last step.

        Raises:
            CorruptIndexError: The snapshot is corrupt.
        """
        producers = ProducerState()
        if snapshot:
            yield from producers.load(snapshot)
        producers.forget_changes()
        # From here on, `producers` records which of them differ from the stored snapshot.
        for count, (entry, timestamp_ms) in enumerate(self._unapplied or (), 1):
            batch = batch_of(entry)
            _apply(producers, entry, batch, batch.base_offset, timestamp_ms)
            if not count % _ENTRIES_PER_STEP:
                yield
        self.producers, self.has_producers, self._unapplied = producers, True, None
        self.stored_bytes = len(snapshot)

    def give_up_producers(self) -> None:
        """Lets the log be saved although its stored producers are corrupt.

        Replayed entries that were waiting to be applied to the producers are discarded. If there
        were any, the stored snapshot lacks their effect and must never be used. The next checkpoint
        then replaces it with an invalid snapshot.
        """
        self.is_due_whole |= self.has_unapplied
        self._unapplied = None

    def append(self, entry: bytes, batch: RecordBatch, timestamp_ms: int, wal_epoch: int) -> None:
        """Appends a batch or marker at the end offset. The base offset in `batch` is ignored.

        `timestamp_ms` is the time of the append. Producers expire by this time and not by their
        records' timestamps, so a producer that sends old records keeps its state.
        """
        header = batch.header
        if self.has_producers:
            _apply(self.producers, entry, batch, self.end_offset, timestamp_ms)
        elif header[_PRODUCER_ID] >= 0:
            # The producers are not loaded, so `load_producers` applies this entry later.
            self._unapplied = self._unapplied or []
            self._unapplied.append((entry, timestamp_ms))
        # The next chunks record the lowest WAL epoch of the entries that are not saved yet.
        is_first_unsaved = len(self._entries) == self._saved
        if is_first_unsaved or wal_epoch < self._first_wal_epoch:
            self._first_wal_epoch = wal_epoch
        self.end_offset += header[_LAST_OFFSET_DELTA] + 1
        self._entries.append(entry)
        self._ends.append(self.end_offset)

    def update_from(self, offset: int) -> bytes:
        """Returns the encoded `Update` for a following broker whose offset is still in memory.

        The result is cached, so brokers at the same offset share it.
        """
        if offset != self._update_offset or self.published.version != self._update_version:
            entries, reached = self.read(offset, _UPDATE_ENTRIES)
            self._update = self.update_with(entries, reached)
            self._update_offset, self._update_version = offset, self.published.version
        return self._update

    def update_with(self, entries: bytes, reached: int) -> bytes:
        """Returns the encoded `Update` with these entries, which end before the offset `reached`.

        If they stop short of the published end, its version is -1, which tells the broker that more
        follow.
        """
        version, bounds, end_offset = self.published
        version = version if reached >= end_offset else -1
        return encode_update(self.key, version, bounds, end_offset, entries)

    def read(self, offset: int, max_entries: int) -> tuple[bytes, int]:
        """Returns published entries from the one that holds `offset`, and the offset after them.

        The entry at `offset` must still be in memory.
        """
        start = bisect_right(self._ends, offset)
        stop = min(bisect_right(self._ends, self.published.end_offset), start + max_entries)
        if stop <= start:
            return b"", offset
        return b"".join(self._entries[start:stop]), self._ends[stop - 1]

    def save(self, budget: SnapshotBudget) -> tuple[StoredLog, bool, list[Chunk]]:
        """Prepares the log for a checkpoint.

        Returns:
            The log's state to store; whether that has a whole snapshot of the producers or only
                their changes; and the chunks of the entries since the last checkpoint.
        """
        assert self._unapplied is None
        chunks = []
        for start in range(self._saved, len(self._entries), _CHUNK_ENTRIES):
            entries = self._entries[start : start + _CHUNK_ENTRIES]
            start_offset = self._ends[start - 1] if start else self.tail_offset
            end_offset = self._ends[start + len(entries) - 1]
            chunks.append(
                Chunk(
                    self.key,
                    start_offset,
                    end_offset,
                    self._first_wal_epoch,
                    self.last_wal_epoch,
                    b"".join(entries),
                )
            )
        self._saved = len(self._entries)
        snapshot, is_whole = self._save_producers(budget)
        return StoredLog(self.key, self.bounds, self.end_offset, snapshot), is_whole, chunks

    def drop_saved(self) -> None:
        """Frees the entries that `save` returned. Call it once they are stored."""
        if self._saved:
            self.tail_offset = self._ends[self._saved - 1]
            del self._entries[: self._saved], self._ends[: self._saved]
            self._saved = 0
            self._update, self._update_offset = b"", -1

    def _save_producers(self, budget: SnapshotBudget) -> tuple[bytes, bool]:
        """Returns the producer data for a checkpoint, and whether it is a whole snapshot or only changes.

        A small snapshot is stored whole. A large one is costly, so it is stored whole only after
        many changes, or if `is_due_whole` asks for that. In either case, the checkpoint's `budget`
        must have room.
        """
        if not self.has_producers:
            # Producers that are not loaded have no changes. If `is_due_whole` is set, they were
            # found corrupt, and the stored snapshot must be invalidated.
            return (INVALID_SNAPSHOT, True) if self.is_due_whole else (b"", False)
        producers = self.producers
        size_bytes = producers.size_bytes
        wants_whole = (
            size_bytes < SMALL_SNAPSHOT_BYTES
            or self.is_due_whole
            or self.stored_bytes > 2 * size_bytes  # Over half of the stored data is outdated.
            or 2 * producers.changed_bytes > size_bytes  # Over half of the producers have changed.
        )
        # An empty snapshot costs nothing, so it needs no budget.
        is_whole = size_bytes == 0 or (wants_whole and budget.take(size_bytes))
        if is_whole:
            producers.forget_changes()
            snapshot = producers.to_snapshot() if size_bytes else b""
            self.stored_bytes, self.is_due_whole = 0, False
        else:
            snapshot = producers.take_changes()
        self.stored_bytes += len(snapshot)
        return snapshot, is_whole


def _apply(
    producers: ProducerState, entry: bytes, batch: RecordBatch, offset: int, timestamp_ms: int
) -> None:
    """Updates the producer state for a batch or transaction marker that was appended at `offset`."""
    header_fields = batch.header[_ATTRIBUTES:]
    attributes, last_offset_delta, _, _, producer_id, epoch, sequence, _ = header_fields
    if entry[0] == _MARKER:  # An entry's first byte is its kind.
        appended = AppendedBatch(offset, offset + last_offset_delta, 0, timestamp_ms)
        producers.apply(batch, appended, Marker.decode(entry).record)
        # The marker counts as replicated at once, so that the ended transaction is forgotten.
        producers.on_high_watermark(offset + last_offset_delta + 1)
    elif producer_id >= 0:
        producers.apply_records(
            producer_id,
            epoch,
            sequence,
            range(offset, offset + last_offset_delta + 1),
            timestamp_ms,
            is_transactional=bool(attributes & TRANSACTIONAL_MASK),
        )
