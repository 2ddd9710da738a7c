"""Finds the remote partitions that have changed, by reading the end of the segment history.

The *history* is the table `remote_log_segment_event`, whose entries are numbered by a sequence. The
cost follows the number of changes, not the number of partitions.
"""

import time
import uuid
from typing import Final, NamedTuple

from sqlalchemy import text

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query

_PAGE: Final = 2_000
_MAX_PAGES: Final = 10
"""Beyond so many pages, comparing the watched partitions is cheaper."""
_LOOK_BACK: Final = 1_000
"""A start reads so many earlier entries, to find the numbers of open transactions."""
_GAP_KEPT_S: Final = 600.0
_MAX_GAPS: Final = 1_000
_LAST_SEQUENCE: Final = 2**63 - 1

_NEWEST: Final = text("""
WITH newest AS (SELECT max(sequence) AS sequence FROM remote_log_segment_event) SELECT coalesce(sequence, 0) FROM newest
""")


class Entry(NamedTuple):
    """An entry of the history."""

    sequence: int
    topic_id: uuid.UUID
    partition: int
    version: int


_ENTRIES: Final = Query(
    Entry,
    text("""
    SELECT e.*
    FROM unnest(CAST(:firsts AS bigint[]), CAST(:lasts AS bigint[]))
        WITH ORDINALITY AS r (first, last, number),
      LATERAL (
        SELECT sequence, topic_id, partition, version
        FROM remote_log_segment_event
        WHERE sequence BETWEEN r.first AND r.last
        ORDER BY sequence LIMIT :page) e
    ORDER BY r.number, e.sequence LIMIT :page
    """),
)


class _Gap(NamedTuple):
    """Sequence numbers without an entry."""

    first: int
    last: int
    since_s: float


class HistoryTail:
    """Follows the history by sequence number.

    Transactions commit in another order than they take their numbers. So skipped numbers (*gaps*)
    are asked for again, for longer than a transaction can last. The newest known entry is read
    again too: if it is gone, the database was replaced.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._next_sequence: int | None = None
        self._newest: Entry | None = None
        self._gaps: list[_Gap] = []

    def forget(self) -> None:
        """Makes the next `read` start at the end of the history."""
        self._next_sequence, self._newest, self._gaps = None, None, []

    async def read(self) -> list[Entry] | None:
        """Returns the entries since the last call. After a failure, call `forget`.

        Returns None if they are unknown: at the first call, if the database was replaced, or if
        there are more than `_MAX_PAGES` pages. Reading then starts again from the end of the
        history.
        """
        found: list[Entry] = []
        for _ in range(_MAX_PAGES):
            if self._next_sequence is None:
                break  # This is the first call, or the first after `forget`.
            entries = await self._entries(self._next_sequence)
            is_full = len(entries) == _PAGE
            if self._newest is not None:
                # The query reads the newest known entry again, to detect a replaced database.
                if self._newest not in entries:
                    break
                entries.remove(self._newest)
            self._advance(entries, self._next_sequence)
            found += entries
            if not is_full:
                return found
        # Start again a little before the end, so that the numbers of open transactions become gaps.
        self.forget()
        self._next_sequence = max(1, await self._database.scalar(_NEWEST) - _LOOK_BACK)
        self._advance(await self._entries(self._next_sequence), self._next_sequence)
        return None

    async def _entries(self, following: int) -> list[Entry]:
        """Reads one page of entries: first those in the gaps, and then the end of the history.

        The end is read from the newest known entry on, including that entry. If no entry is known,
        it is read from the sequence number `following`.
        """
        first = following if self._newest is None else self._newest.sequence
        values = {
            "firsts": [*(gap.first for gap in self._gaps), first],
            "lasts": [*(gap.last for gap in self._gaps), _LAST_SEQUENCE],
            "page": _PAGE,
        }
        return await self._database.fetch(_ENTRIES, values)

    def _advance(self, entries: list[Entry], following: int) -> None:
        """Moves past new entries, and records the numbers that are still missing as gaps.

        `entries` are in ascending order. `following` is the first number after those that were read
        before. For example, with `following` 10, the entries 10, 13 and 14 leave the gap 11 to 12.
        Gaps older than `_GAP_KEPT_S` are dropped, and only the highest `_MAX_GAPS` are kept.
        """
        now_s = time.monotonic()
        # The ranges in which numbers may be missing: the known gaps, and the newly read range.
        open_ranges = [gap for gap in self._gaps if now_s - gap.since_s < _GAP_KEPT_S]
        if entries and entries[-1].sequence >= following:
            self._newest, self._next_sequence = entries[-1], entries[-1].sequence + 1
            open_ranges.append(_Gap(following, entries[-1].sequence, now_s))
        # Cuts the numbers that have arrived out of the ranges. Reversed, so `pop` gives the lowest.
        arrived = [entry.sequence for entry in reversed(entries)]
        gaps = []
        for first, last, since_s in open_ranges:
            start = first
            while arrived and arrived[-1] <= last:
                sequence = arrived.pop()
                if sequence > start:
                    gaps.append(_Gap(start, sequence - 1, since_s))
                start = max(start, sequence + 1)
            if start <= last:
                gaps.append(_Gap(start, last, since_s))
        self._gaps = gaps[-_MAX_GAPS:]
