"""Keeps the producers of a log packed, in the rows that a snapshot has for them.

A dictionary of numbers and bytes takes a seventh of the memory of entry objects, and the garbage
collector does not visit it.

A producer's last row is its *own row*, which has the fields of a `ProducerSnapshotEntry` and so
describes its last batch. Before it come rows for its earlier batches, and then possibly one with
the outcome of its open transaction. Those have their *kind* in place of the coordinator epoch.
"""

import struct
from collections.abc import Iterable, Iterator
from typing import Final

from aquifer_core.formats.log_dir.producer_rows import (
    ABORTED,
    COMMITTED,
    EARLIER_BATCH,
    ROW,
    ROW_BYTES,
    SUMMARY,
    snapshot_of,
    split_producers,
)
from aquifer_core.producers.entry import BatchMetadata, ProducerEntry

_MAX_SEQUENCE: Final = 2**31 - 1
_NEVER_MS: Final = 2**63
_PRODUCERS_PER_STEP: Final = 5_000
# A producer has five batches: the new one, the one in its own row, and three before that.
_KEPT_BYTES: Final = 4 * ROW_BYTES
_TWO_ROWS: Final = struct.Struct(ROW.format + ROW.format[1:])


class ProducerTable:
    """The producers of one log, in the order in which they appeared.

    Attributes:
        oldest_ms: No producer without an open transaction has an earlier timestamp.
    """

    __slots__ = ("_changed", "_disordered", "_pinned", "_rows", "_size_bytes", "oldest_ms")

    def __init__(self) -> None:
        self.oldest_ms = _NEVER_MS
        # Producer id -> its rows, joined.
        self._rows: dict[int, bytes] = {}
        self._size_bytes = 0
        # The unpacked entries that `pin` has handed out. A caller may change such an entry, so it
        # takes precedence over the producer's rows until `_write_pinned` updates them.
        self._pinned: dict[int, ProducerEntry] = {}
        # The ids of the producers in which an earlier batch may have a later timestamp than the own
        # row. `snapshot` caps those timestamps. The dictionary serves as a set.
        self._disordered: dict[int, None] = {}
        # Producer id -> its rows, for each producer that has changed since `take_changes`. It is
        # None until the recording starts.
        self._changed: dict[int, bytes] | None = None

    def __len__(self) -> int:
        return len(self._rows)

    def __contains__(self, producer_id: int) -> bool:
        return producer_id in self._rows

    def __iter__(self) -> Iterator[int]:
        return iter(self._rows)

    @property
    def size_bytes(self) -> int:
        """The size of all rows."""
        return self._size_bytes

    def load(self, snapshot: bytes, opened: dict[int, int]) -> Iterator[None]:
        """Fills an empty table from a snapshot, and yields between short steps.

        It adds the first offset of each open transaction to `opened`, by producer id.
        """
        table, oldest_ms = self._rows, _NEVER_MS
        for count, (producer_id, rows, time_ms, txn_first_offset) in enumerate(
            split_producers(snapshot), 1
        ):
            table[producer_id] = rows
            if txn_first_offset >= 0:
                opened[producer_id] = txn_first_offset
            elif opened:
                # A producer can occur several times, and its last entry counts.
                opened.pop(producer_id, None)
            oldest_ms = min(oldest_ms, time_ms)
            if not count % _PRODUCERS_PER_STEP:
                yield
        self.oldest_ms, self._size_bytes = oldest_ms, sum(map(len, table.values()))

    def read(self, producer_id: int) -> ProducerEntry | None:
        """Returns a producer's entry, or None. A caller that changes the entry must then `write` it."""
        if (rows := self._rows.get(producer_id)) is None:
            return None
        return self._pinned.get(producer_id) or _unpack(rows)

    def pin(self, producer_id: int) -> ProducerEntry | None:
        """Returns a producer's entry and keeps it unpacked, so that changes to it need no `write`."""
        if (entry := self.read(producer_id)) is not None:
            self._pinned[producer_id] = entry
        return entry

    def own_row(self, producer_id: int) -> tuple[int, ...] | None:
        """Returns the fields of a producer's `ProducerSnapshotEntry`."""
        if self._pinned and (entry := self._pinned.get(producer_id)):
            return tuple(entry.snapshot_fields()[0])
        rows = self._rows.get(producer_id)
        return None if rows is None else ROW.unpack_from(rows, -ROW_BYTES)

    def own_rows(self) -> Iterator[tuple[int, ...]]:
        """Yields `own_row` of every producer."""
        self._write_pinned()
        return (ROW.unpack_from(rows, -ROW_BYTES) for rows in self._rows.values())

    def write(self, entry: ProducerEntry) -> None:
        """Stores an entry."""
        if any(batch.timestamp_ms > entry.last_timestamp_ms for batch in entry.batches):
            self._disordered[entry.producer_id] = None
        self._put(entry.producer_id, _pack(entry), entry.last_timestamp_ms)

    def add_batch(
        self,
        producer_id: int,
        epoch: int,
        sequence: int,
        offsets: range,
        time_ms: int,
        *,
        is_transactional: bool,
    ) -> bool:
        """Records a batch directly in its producer's packed rows, and returns whether it could.

        This is the fast path for a new producer's first batch, and for a further batch in the same
        epoch. It returns False and changes nothing if the epoch differs, or if the producer has no
        known batch, has a pinned entry, or has a row with a transaction outcome.
        """
        first_offset, last_offset = offsets.start, offsets.stop - 1
        delta = last_offset - first_offset
        last_sequence = -1 if sequence < 0 else (sequence + delta) & _MAX_SEQUENCE
        # `txn_first` is the first offset of the producer's open transaction, or -1.
        if (rows := self._rows.get(producer_id)) is None:
            txn_first = first_offset if is_transactional else -1
            rows = ROW.pack(
                producer_id, epoch, last_sequence, last_offset, delta, time_ms, -1, txn_first
            )
            self._put(producer_id, rows, time_ms)
            return True
        _, own_epoch, old_sequence, old_offset, old_delta, old_ms, coordinator_epoch, txn_first = (
            ROW.unpack_from(rows, -ROW_BYTES)
        )
        if own_epoch != epoch or old_offset < 0 or producer_id in self._pinned:
            return False
        if txn_first < 0:
            txn_first = first_offset if is_transactional else -1
        elif _has_outcome_row(rows):
            return False
        if old_ms > time_ms:
            self._disordered[producer_id] = None
        # The former own row becomes that of an earlier batch, and the new own row follows it.
        added = _TWO_ROWS.pack(
            producer_id, epoch, old_sequence, old_offset, old_delta, old_ms, EARLIER_BATCH, -1,
            producer_id, epoch, last_sequence, last_offset, delta, time_ms, coordinator_epoch,
            txn_first,
        )  # fmt: skip
        # The slice keeps the three rows before the former own row, which makes five batches in all.
        self._put(producer_id, rows[-_KEPT_BYTES:-ROW_BYTES] + added, time_ms)
        return True

    def remove(self, producer_ids: Iterable[int]) -> None:
        """Forgets producers.

        `take_changes` still returns the last change of a removed producer. Otherwise the stored
        snapshots would end with an older state of that producer, which could be loaded again.
        """
        if self._pinned:
            self._write_pinned()
        for producer_id in producer_ids:
            self._size_bytes -= len(self._rows.pop(producer_id))
            self._pinned.pop(producer_id, None)
            self._disordered.pop(producer_id, None)
        if not self._rows:
            # A dictionary does not shrink by deletions.
            self._rows = {}

    def remove_until(self, time_ms: int) -> int:
        """Forgets the producers whose timestamp is at most `time_ms`, and returns their number.

        A producer with an open transaction is kept.
        """
        self._write_pinned()
        if time_ms < self.oldest_ms:
            return 0
        expired, oldest_ms, unpack = [], _NEVER_MS, SUMMARY.unpack_from
        for rows in self._rows.values():
            producer_id, producer_ms, _, txn_first_offset = unpack(rows, -ROW_BYTES)
            if txn_first_offset >= 0:
                continue
            if producer_ms <= time_ms:
                expired.append(producer_id)
            elif producer_ms < oldest_ms:
                oldest_ms = producer_ms
        self.oldest_ms = oldest_ms
        self.remove(expired)
        return len(expired)

    def snapshot(self) -> bytes:
        """Returns the snapshot of all producers.

        In the snapshot, the timestamps of a producer's earlier batches are capped at the timestamp
        of its own row. The table itself keeps the original timestamps.
        """
        self._write_pinned()
        table = self._rows
        if self._disordered:
            capped = {
                producer_id: _with_capped_timestamps(table[producer_id])
                for producer_id in self._disordered
            }
            # A producer whose rows the cap left unchanged is in order again.
            self._disordered = {
                producer_id: None
                for producer_id, rows in capped.items()
                if rows != table[producer_id]
            }
            table = table | capped
        return snapshot_of(table.values())

    @property
    def changed_bytes(self) -> int:
        """The size of the recorded changes."""
        return sum(map(len, self._changed.values())) if self._changed else 0

    def forget_changes(self) -> None:
        """Starts to record changes, from none."""
        self._changed = {}

    def take_changes(self) -> bytes:
        """Returns the rows of the producers that have changed, and starts to record anew."""
        self._write_pinned()
        changed, self._changed = self._changed, {}
        return b"".join(changed.values()) if changed else b""

    def _put(self, producer_id: int, rows: bytes, time_ms: int) -> None:
        self._size_bytes += len(rows) - len(self._rows.get(producer_id, b""))
        self._rows[producer_id] = rows
        if self._changed is not None:
            self._changed[producer_id] = rows
        self.oldest_ms = min(self.oldest_ms, time_ms)

    def _write_pinned(self) -> None:
        for producer_id, entry in self._pinned.items():
            if _pack(entry) != self._rows[producer_id]:
                self.write(entry)


def _has_outcome_row(rows: bytes) -> bool:
    return len(rows) > ROW_BYTES and SUMMARY.unpack_from(rows, -2 * ROW_BYTES)[2] != EARLIER_BATCH


def _pack(entry: ProducerEntry) -> bytes:
    """Returns a producer's rows: its earlier batches, any transaction outcome, and its own row."""
    own, earlier, committed = entry.snapshot_fields()
    producer = entry.producer_id, entry.epoch
    rows = [ROW.pack(*producer, *batch, EARLIER_BATCH, -1) for batch in earlier]
    if committed is not None:
        kind = COMMITTED if committed else ABORTED
        rows.append(ROW.pack(*producer, -1, -1, 0, entry.last_timestamp_ms, kind, -1))
    rows.append(ROW.pack(*own))
    return b"".join(rows)


def _unpack(rows: bytes) -> ProducerEntry:
    """Builds a producer's entry from its rows."""
    producer_id, epoch, _, last_offset, _, own_ms, coordinator_epoch, txn_first_offset = (
        ROW.unpack_from(rows, -ROW_BYTES)
    )
    entry = ProducerEntry(
        producer_id=producer_id,
        epoch=epoch,
        last_timestamp_ms=own_ms,
        coordinator_epoch=coordinator_epoch,
        txn_first_offset=txn_first_offset if txn_first_offset >= 0 else None,
    )
    for _, _, sequence, offset, delta, time_ms, kind, _ in ROW.iter_unpack(rows):
        # `offset` is the last offset of this row's batch, and `last_offset` that of the own row.
        # Batches count only if the own row has one.
        if offset < 0:
            # The row holds no batch, but may hold the open transaction's outcome.
            if txn_first_offset >= 0 and kind in (COMMITTED, ABORTED):
                entry.txn_committed = kind == COMMITTED
        elif last_offset >= 0:
            first_sequence = -1 if sequence < 0 else (sequence - delta) & _MAX_SEQUENCE
            entry.batches.append(
                BatchMetadata(first_sequence, sequence, offset - delta, offset, time_ms)
            )
    return entry


def _with_capped_timestamps(rows: bytes) -> bytes:
    """Returns a producer's rows with no timestamp later than that of its own row.

    Kafka drops expired rows one by one, and the other rows must not outlive the own row.
    """
    _, own_ms, _, _ = SUMMARY.unpack_from(rows, -ROW_BYTES)
    return b"".join(
        ROW.pack(*leading_fields, min(time_ms, own_ms), kind, txn_first_offset)
        for *leading_fields, time_ms, kind, txn_first_offset in ROW.iter_unpack(rows)
    )
