"""One partition in the coordinator's memory."""

from array import array
from bisect import bisect_right
from typing import Final, NamedTuple

from aquifer_core.formats.batches.batch_layout import TRANSACTIONAL_MASK, Field
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.entries import Bounds, Kind, Marker
from aquifer_core.journal.store import Chunk, StoredLog
from aquifer_core.producers.state import ProducerState
from aquifer_core.producers.values import AppendedBatch

_CHUNK_ENTRIES: Final = 8_000
_MARKER: Final = int(Kind.MARKER)


class PublishedState(NamedTuple):
    """The state of a log as far as the journal holds it. Every change gives it a new `version`."""

    version: int
    bounds: Bounds
    end_offset: int


class CoordinatedLog:
    """A partition's end offset, producer state and recent entries. It is ahead of the journal, so brokers see only `published`.

    Attributes:
        tail_offset: Entries from this offset on are in memory, earlier ones in chunks.
    """

    __slots__ = (
        "_ends",
        "_entries",
        "_first_wal_epoch",
        "_saved",
        "bounds",
        "end_offset",
        "key",
        "last_wal_epoch",
        "producers",
        "published",
        "tail_offset",
    )

    def __init__(self, stored: StoredLog, version: int) -> None:
        self.key, self.bounds, self.end_offset, snapshot = stored
        self.producers = (
            ProducerState.from_snapshot(self.end_offset, snapshot) if snapshot else ProducerState()
        )
        self.published = PublishedState(version, self.bounds, self.end_offset)
        self.tail_offset = self.end_offset
        self.last_wal_epoch = 0
        self._first_wal_epoch = 0
        self._entries: list[bytes] = []
        self._ends = array("q")
        self._saved = 0

    def append(self, entry: bytes, batch: RecordBatch, timestamp_ms: int, wal_epoch: int) -> None:
        """Appends a batch or marker at the end offset. The base offset in `batch` is ignored.

        Producers expire by `timestamp_ms`, the time of the append, so that old records do not cost their producer its state.
        """
        header = batch.header
        first, last = self.end_offset, self.end_offset + header[Field.LAST_OFFSET_DELTA]
        if entry[0] == _MARKER:
            appended = AppendedBatch(first, last, 0, timestamp_ms)
            self.producers.apply(batch, appended, Marker.decode(entry).record)
            self.producers.on_high_watermark(last + 1)
        elif header[Field.PRODUCER_ID] >= 0:
            self.producers.apply_records(
                header[Field.PRODUCER_ID],
                header[Field.PRODUCER_EPOCH],
                header[Field.BASE_SEQUENCE],
                range(first, last + 1),
                timestamp_ms,
                is_transactional=bool(header[Field.ATTRIBUTES] & TRANSACTIONAL_MASK),
            )
        if len(self._entries) == self._saved or wal_epoch < self._first_wal_epoch:
            self._first_wal_epoch = wal_epoch
        self.end_offset = last + 1
        self._entries.append(entry)
        self._ends.append(last + 1)

    def read(self, offset: int, max_entries: int) -> tuple[bytes, int]:
        """Returns published entries from the one that holds `offset`, which must be in memory, and the offset after them."""
        start = bisect_right(self._ends, offset)
        stop = min(bisect_right(self._ends, self.published.end_offset), start + max_entries)
        if stop <= start:
            return b"", offset
        return b"".join(self._entries[start:stop]), self._ends[stop - 1]

    def save(self) -> tuple[StoredLog, list[Chunk]]:
        """Returns the state for a checkpoint, and the entries since the last one."""
        chunks = []
        for start in range(self._saved, len(self._entries), _CHUNK_ENTRIES):
            entries = self._entries[start : start + _CHUNK_ENTRIES]
            chunks.append(
                Chunk(
                    self.key,
                    self._ends[start - 1] if start else self.tail_offset,
                    self._ends[start + len(entries) - 1],
                    self._first_wal_epoch,
                    self.last_wal_epoch,
                    b"".join(entries),
                )
            )
        self._saved = len(self._entries)
        snapshot = self.producers.to_snapshot() if len(self.producers) else b""
        return StoredLog(self.key, self.bounds, self.end_offset, snapshot), chunks

    def drop_saved(self) -> None:
        """Frees the entries that `save` returned. Call it once they are stored."""
        if self._saved:
            self.tail_offset = self._ends[self._saved - 1]
            del self._entries[: self._saved], self._ends[: self._saved]
            self._saved = 0
