"""Sorts the journal by partition, in a temporary SQLite database because it can exceed memory.

An entry is one encoded record of the journal; its first byte is its `Kind`. Batch and marker
entries have offsets. An outcome records that a batch got no offset, because it was refused or a
duplicate. A notice is another shard's record of a marker that a log is to get. A term numbers the
coordinators that have owned the journal. Coordinates locate a batch in a WAL file, and the column
`stored` holds them.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.entries import Kind, Notice, Outcome, batch_of
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.placeholder import (
    Coordinates,
    coordinates_of,
    encoded_coordinates,
    file_id,
)

_FILE_BYTES: Final = 28
"""Encoded coordinates begin with their file."""
_SCHEMA: Final = """
PRAGMA cache_size = -32768;
PRAGMA journal_mode = OFF;
CREATE TABLE entry (
  key, first_offset, term, last_offset, stored, data, PRIMARY KEY (key, first_offset, term)) WITHOUT ROWID;
CREATE INDEX entry_by_coordinates ON entry (key, stored);
CREATE TABLE outcome (stored, error_code, PRIMARY KEY (stored, error_code)) WITHOUT ROWID;
CREATE TABLE notice (key, data, PRIMARY KEY (key, data)) WITHOUT ROWID;
CREATE TABLE batch (
  arrival INTEGER PRIMARY KEY, key, stored UNIQUE, producer_id, producer_epoch, sequence, time_ms, was_accepted, data);
CREATE INDEX batch_by_log ON batch (key);
"""
_DECIDED: Final = """
EXISTS (SELECT 1 FROM entry e WHERE e.key = b.key AND e.stored = b.stored) OR
EXISTS (SELECT 1 FROM outcome o WHERE o.stored = b.stored AND (o.error_code = 0 OR NOT b.was_accepted))"""
# A batch takes its turn when it and all earlier batches of its producer have arrived. Sequences wrap around.
_UNDECIDED: Final = f"""
WITH placed AS (
  SELECT *,
    (sequence
     - first_value(sequence) OVER (PARTITION BY producer_id, producer_epoch ORDER BY arrival)
     + (3 << 30)) % (1 << 31) AS place
  FROM batch b
  WHERE key = ? AND NOT ({_DECIDED})),
copied AS (
  SELECT *, min(arrival) OVER (PARTITION BY producer_id, producer_epoch, place) AS first_arrival
  FROM placed)
SELECT data, time_ms, was_accepted
FROM copied
ORDER BY
  CASE
    WHEN producer_id < 0 THEN arrival
    ELSE max(first_arrival) OVER (PARTITION BY producer_id ORDER BY producer_epoch, place)
  END,
  producer_epoch, place, arrival
"""


class Undecided(NamedTuple):
    """A batch in a WAL file for which the journal has no decision.

    Attributes:
        time_ms: When its file was stored.
        was_accepted: The batch had offsets, which a later coordinator assigned again.
    """

    placeholder: bytes
    time_ms: int
    was_accepted: bool


class Spool:
    """The journal's entries, and the batches that were found in WAL files, by log.

    Adding is idempotent. Methods raise `sqlite3.Error` if the temporary directory is full.
    """

    def __init__(self) -> None:
        self._database = sqlite3.connect("")
        self._database.executescript(_SCHEMA)

    def close(self) -> None:
        """Frees the disk space."""
        self._database.close()

    def clear(self) -> None:
        """Removes everything."""
        self._database.executescript(
            "DELETE FROM entry; DELETE FROM outcome; DELETE FROM notice; DELETE FROM batch"
        )

    def add_entries(self, term: int, entries: Iterable[tuple[LogKey, bytes]]) -> None:
        """Adds the batches, markers, outcomes and notices that a coordinator wrote in one term."""
        with_offsets, outcomes, notices = [], [], []
        for key, entry in entries:
            if entry[0] == Kind.OUTCOME:
                coordinates, error_code = Outcome.decode(entry)[:2]
                outcomes.append((_identity(coordinates), error_code))
            elif entry[0] == Kind.NOTICE:
                notices.append((key, entry))
            else:
                batch = batch_of(entry)
                is_batch = entry[0] == Kind.BATCH
                # A marker is in no WAL file, so it has no coordinates. `entry[1:]` omits the kind.
                batch_identity = _identity(encoded_coordinates(entry[1:])) if is_batch else None
                with_offsets.append(
                    (key, batch.base_offset, term, batch.last_offset, batch_identity, entry)
                )
        self._database.executemany(
            "INSERT OR IGNORE INTO entry VALUES (?, ?, ?, ?, ?, ?)", with_offsets
        )
        self._database.executemany("INSERT OR IGNORE INTO outcome VALUES (?, ?)", outcomes)
        self._database.executemany("INSERT OR IGNORE INTO notice VALUES (?, ?)", notices)

    def put_entry(self, key: LogKey, entry: bytes) -> None:
        """Adds an entry, or lets it replace the one at its offset. The batch that it replaces stays decided."""
        query = "UPDATE entry SET data = ? WHERE key = ? AND first_offset = ?"
        if not self._database.execute(query, (entry, key, batch_of(entry).base_offset)).rowcount:
            self.add_entries(0, [(key, entry)])

    def add_batch(
        self, key: LogKey, batch: RecordBatch, time_ms: int, *, was_accepted: bool = False
    ) -> None:
        """Adds the placeholder of a stored batch, after those that arrived before it."""
        data = bytes(batch.data)
        producer = batch.producer_id, batch.producer_epoch, batch.base_sequence
        self._database.execute(
            "INSERT OR IGNORE INTO batch VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?)",
            (key, _identity(encoded_coordinates(data)), *producer, time_ms, was_accepted, data),
        )

    def take_displaced(self, key: LogKey) -> Iterator[bytes]:
        """Removes and yields the entries whose offsets a coordinator of a later term assigned again.

        That happens after a database failover. The remaining entries do not overlap.
        """
        first_offset_by_term = self._database.execute(
            "SELECT term, min(first_offset) FROM entry WHERE key = ? GROUP BY term ORDER BY term",
            (key,),
        ).fetchall()
        for index, (term, _) in enumerate(first_offset_by_term[:-1]):
            # This term loses its entries from the lowest offset that any later term has assigned.
            reassigned_from = min(offset for _, offset in first_offset_by_term[index + 1 :])
            rows = "FROM entry WHERE key = ? AND term = ? AND last_offset >= ?"
            yield from self._column(
                f"SELECT data {rows} ORDER BY first_offset", key, term, reassigned_from
            )
            self._database.execute(f"DELETE {rows}", (key, term, reassigned_from))

    def entries(self, key: LogKey, offset: int = 0) -> Iterator[bytes]:
        """A log's batches and markers, from the one that holds an offset."""
        query = "SELECT data FROM entry WHERE key = ? AND last_offset >= ? ORDER BY first_offset"
        return self._column(query, key, offset)

    def has_batch(self, key: LogKey, entry: bytes) -> bool:
        """Whether an entry is a batch that the log already has, at any offset."""
        if entry[0] != Kind.BATCH:
            return False
        stored = _identity(encoded_coordinates(entry[1:]))
        return any(self._column("SELECT data FROM entry WHERE key = ? AND stored = ?", key, stored))

    def gaps(self, key: LogKey, start: int, end: int) -> list[range]:
        """Returns the ranges of offsets from `start` on that no entry has.

        The search extends to the last entry or to `end`, whichever is later.
        """
        query = "SELECT first_offset, last_offset FROM entry WHERE key = ? AND last_offset >= ? ORDER BY 1"
        gaps = []
        for first, last in self._database.execute(query, (key, start)):
            if first > start:
                gaps.append(range(start, first))
            start = last + 1
        return [*gaps, range(start, end)] if start < end else gaps

    def undecided(self, key: LogKey) -> Iterator[Undecided]:
        """A log's batches in the order of their arrival, but each producer's in the order of its
        epochs and sequences.
        """
        return map(Undecided._make, self._database.execute(_UNDECIDED, (key,)))

    def entries_with_terms(self, key: LogKey) -> Iterator[tuple[int, bytes]]:
        """A log's batches and markers in order, each with the term that placed it."""
        query = "SELECT term, data FROM entry WHERE key = ? ORDER BY first_offset"
        return self._database.execute(query, (key,))

    def placed_files(self) -> Iterator[tuple[int, WalFileId]]:
        """Yields each term with every WAL file whose batches got offsets in it, ordered by term."""
        query = (
            "SELECT term, data FROM entry WHERE stored IS NOT NULL GROUP BY term, substr(stored, "
            f"1, {_FILE_BYTES}) ORDER BY term"
        )
        rows = self._database.execute(query)
        return ((term, coordinates_of(batch_of(entry)).file) for term, entry in rows)

    def notices(self, key: LogKey) -> Iterator[Notice]:
        """What other shards have recorded of a log's markers, in the order of its offsets."""
        query = "SELECT data FROM notice WHERE key = ? ORDER BY data"
        return map(Notice.decode, self._column(query, key))

    def _column(self, query: str, *values: object) -> Iterator[bytes]:
        return (value for (value,) in self._database.execute(query, values))


def _identity(coordinates: bytes) -> bytes:
    """Returns the encoded coordinates that identify a batch.

    A file whose upload was repeated has two names, so the file's original name is used.
    """
    file = file_id(coordinates[:_FILE_BYTES])
    if file == (original := file.original):
        return coordinates
    return Coordinates.decode(coordinates)._replace(file=original).encode()
