"""Reads the next page of many watched partitions with one statement.

A caller first *loads* a partition's existing segments, and then follows the partition's history.
Its cursor has the partition's `version` from which the history continues. During the load, the
cursor also has a `loaded_version`: the version of the last segment that was sent.
"""

import asyncio
import uuid
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import PartitionChange
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.remote_log.rows import METADATA_COLUMNS, segment_from_row
from aquifer_metadata.adapters.postgres.remote_log.watching.watch import (
    EVENTS_OF,
    EventRow,
    VersionedSegmentRow,
    change_from_event,
)
from aquifer_metadata.domain.segment_watch import Cursor, PartitionUpdate

_FORGOTTEN: Final = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)
_PAGES_PER_STATEMENT: Final = 3
# Loads have their own connections, so that a starting broker does not delay the changes that others wait for.
_MAX_LOADS: Final = 2
_MAX_CHANGE_READS: Final = 3

_ASKED: Final = """
unnest(
    CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:versions AS bigint[]),
    CAST(:loaded AS bigint[]))
  WITH ORDINALITY AS q (topic_id, partition, version, loaded, number)
LEFT JOIN LATERAL (
  SELECT *
  FROM remote_log_partition
  WHERE topic_id = q.topic_id AND partition = q.partition
  LIMIT 1) p ON true
"""
_STATE: Final = "q.number, coalesce(p.version, 0) AS current, coalesce(p.history_from_version, 0) AS history_from"


class _ChangeRow(NamedTuple):
    """An entry of a partition's history. A partition without any has one row, with no `entry`.

    Attributes:
        number: The position of the partition in the batch, from 1.
        current: The partition's version.
        history_from: The version up to which its history may have been pruned.
    """

    number: int
    current: int
    history_from: int
    entry: EventRow | None


_CHANGES: Final = Query(
    _ChangeRow,
    text(f"""
    SELECT {_STATE}, e.* FROM {_ASKED}
    LEFT JOIN LATERAL ({EVENTS_OF}
      WHERE p.version > q.version AND e.topic_id = q.topic_id AND e.partition = q.partition AND e.version > q.version
      ORDER BY e.version LIMIT :page_size) e ON true
    WHERE coalesce(p.version, 0) <> q.version
    ORDER BY q.number, e.version LIMIT :max_rows
    """),
)


class _LoadRow(NamedTuple):
    """As `_ChangeRow`, but its `entry` is one of the partition's segments."""

    number: int
    current: int
    history_from: int
    delete_state: int | None
    entry: VersionedSegmentRow | None


_SEGMENTS: Final = Query(
    _LoadRow,
    text(f"""
    SELECT {_STATE}, p.delete_state, s.* FROM {_ASKED}
    LEFT JOIN LATERAL (
      SELECT s.version, {METADATA_COLUMNS} FROM remote_log_segment s
      WHERE p.delete_state IS DISTINCT FROM {_FORGOTTEN} AND s.topic_id = q.topic_id AND s.partition = q.partition
        AND s.version > coalesce(q.loaded, 0) AND s.version <= coalesce(q.version, p.version)
      ORDER BY s.version LIMIT :page_size) s ON true
    ORDER BY q.number, s.version LIMIT :max_rows
    """),
)


class _HighestRow(NamedTuple):
    """The highest offset in each leader epoch of the partition at the position `number`."""

    number: int
    epochs: Sequence[int]
    offsets: Sequence[int]


_HIGHEST: Final = Query(
    _HighestRow,
    text(f"""
    SELECT q.number, h.epochs, h.offsets FROM {_ASKED},
    LATERAL (
      SELECT array_agg(leader_epoch) AS epochs, array_agg(highest_offset) AS offsets FROM remote_log_epoch
      WHERE topic_id = q.topic_id AND partition = q.partition) h
    WHERE h.epochs IS NOT NULL AND p.delete_state IS DISTINCT FROM {_FORGOTTEN}
    """),
)


class Asked(Protocol):
    """A partition, and how much of it the caller has."""

    id: int
    tip: TopicIdPartition
    topic_id: uuid.UUID
    cursor: Cursor | None


class WatchPages:
    """Reads one page for each partition of a batch.

    A statement's rows are limited, so a result may have updates for only the first partitions of
    the batch.
    """

    def __init__(self, database: Database, *, page_size: int) -> None:
        self._database = database
        self._page_size = page_size
        self._max_rows = page_size * _PAGES_PER_STATEMENT
        self._loads = asyncio.Semaphore(_MAX_LOADS)
        self._change_reads = asyncio.Semaphore(_MAX_CHANGE_READS)

    async def changes(self, batch: Sequence[Asked]) -> list[PartitionUpdate]:
        """Reads the history after the cursors of loaded partitions."""
        async with self._change_reads:
            rows = await self._rows(_CHANGES, batch)
        return list(self._updates(batch, rows, _after_changes))

    async def segments(self, batch: Sequence[Asked]) -> list[PartitionUpdate]:
        """Returns the next page of each partition's existing segments, which begins or continues its load.

        The update that completes a load also has the partition's highest offset in each leader
        epoch.
        """
        async with self._loads:
            updates = list(self._updates(batch, await self._rows(_SEGMENTS, batch), _after_load))
            # A load is complete once its cursor has no `loaded_version`. A partition at version 0
            # has never changed, so it has no highest offsets.
            completed_indexes = [
                index
                for index, update in enumerate(updates)
                if update.cursor and update.cursor.version and update.cursor.loaded_version is None
            ]
            rows = (
                await self._rows(_HIGHEST, [batch[index] for index in completed_indexes])
                if completed_indexes
                else ()
            )
        for row in rows:
            index = completed_indexes[row.number - 1]  # SQL counts positions from 1.
            highest = sorted(zip(row.epochs, row.offsets, strict=True))
            updates[index] = updates[index]._replace(highest_offsets=highest)
        return updates

    async def _rows[R: tuple[object, ...]](
        self, query: Query[R], batch: Sequence[Asked]
    ) -> Sequence[R]:
        """Runs a query with the batch's partitions and their cursors as array parameters."""
        values = {
            "topic_ids": [asked.topic_id for asked in batch],
            "partitions": [asked.tip.partition for asked in batch],
            "versions": [asked.cursor and asked.cursor.version for asked in batch],
            "loaded": [asked.cursor and asked.cursor.loaded_version for asked in batch],
            "page_size": self._page_size,
            "max_rows": self._max_rows,
        }
        return await self._database.fetch(query, values)

    def _updates[R: (_ChangeRow, _LoadRow)](
        self,
        batch: Sequence[Asked],
        rows: Sequence[R],
        convert: Callable[[Asked, Sequence[R], bool], PartitionUpdate],
    ) -> Iterator[PartitionUpdate]:
        """Groups a statement's `rows` by partition, and yields an update for each partition.

        A row's `number` is its partition's position in `batch`, from 1. If the statement reached
        its row limit, the last partition in `rows` may have more rows, and the partitions after it
        get no update.

        `convert` makes the update from a partition, its rows, and whether more rows may follow.
        """
        pages = {position: list(page) for position, page in groupby(rows, attrgetter("number"))}
        cut_position = rows[-1].number if len(rows) == self._max_rows else None
        for position, asked in enumerate(batch[:cut_position], 1):
            page, cursor = pages.get(position), asked.cursor
            if page is None:  # The partition has not changed.
                yield PartitionUpdate(asked.id, cursor=cursor, caught_up=True)
            elif cursor and not page[0].history_from <= cursor.version <= page[0].current:
                # The history after the cursor is pruned, or the cursor is ahead of the partition.
                # The caller must load the partition again.
                yield PartitionUpdate(asked.id, reset=True)
            elif page[0].entry is None:  # The only row has the partition's state, and no entry.
                yield convert(asked, page, False)
            else:
                has_more = len(page) == self._page_size or position == cut_position
                try:
                    yield convert(asked, page, has_more)
                except (AquiferError, KeyError, TypeError, ValueError) as error:
                    text = f"the database has an invalid segment of {asked.tip}: {error}"
                    yield PartitionUpdate(asked.id, error=text)


def _after_changes(asked: Asked, page: Sequence[_ChangeRow], has_more: bool) -> PartitionUpdate:
    """Returns the update for one page of a partition's history, with the cursor after that page."""
    entries = [row.entry for row in page if row.entry is not None]
    changes = (change_from_event(asked.tip, entry) for entry in entries)
    return PartitionUpdate(
        asked.id,
        changes=[change for change in changes if change is not None],
        cursor=Cursor(entries[-1].version if has_more else page[-1].current),
        caught_up=not has_more,
    )


def _after_load(asked: Asked, page: Sequence[_LoadRow], has_more: bool) -> PartitionUpdate:
    """Returns the update for one page of a partition's existing segments, with the cursor after that page.

    The cursor keeps the partition's version from the start of the load, and the load skips any
    segment that has changed since. If the partition's version has risen meanwhile, the caller has
    therefore not caught up after the last page, and must still read the history from that version.
    """
    last_row = page[-1]
    load_version = asked.cursor.version if asked.cursor else last_row.current
    changes = [
        PartitionChange(version=entry.version, segment=segment_from_row(asked.tip, entry.segment))
        for row in page
        if (entry := row.entry) is not None
    ]
    if has_more:
        return PartitionUpdate(
            asked.id, changes=changes, cursor=Cursor(load_version, changes[-1].version)
        )
    if last_row.delete_state is not None:
        state = RemotePartitionDeleteState(last_row.delete_state)
        changes.append(PartitionChange(version=load_version, delete_state=state))
    return PartitionUpdate(
        asked.id,
        changes=changes,
        cursor=Cursor(load_version),
        caught_up=load_version == last_row.current,
    )
