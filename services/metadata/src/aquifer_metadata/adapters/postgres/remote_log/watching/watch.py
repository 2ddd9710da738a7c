"""Streams the changes of a partition's remote segments from the history.

Each change has the next *version* of its partition, and a stream can resume after any version that
the history still has.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from typing import Final, NamedTuple

from aquifer_core.errors import OffsetOutOfRangeError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import PartitionChange
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.engine.watch_poll import WatchPoll
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    METADATA_COLUMNS,
    SegmentEventRow,
    SegmentRow,
    partition_key,
    segment_at_event,
    segment_from_row,
)

_FORGOTTEN = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)

_READS_AT_ONCE: Final = 4


class _VersionsRow(NamedTuple):
    version: int
    history_from_version: int | None


_CURRENT_VERSION = Query(
    _VersionsRow,
    text("""
    SELECT version, history_from_version FROM remote_log_partition WHERE topic_id = :topic_id AND partition = :partition
    """),
)


class VersionedSegmentRow(NamedTuple):
    """A segment, and the version of its partition in which it last changed."""

    version: int
    segment: SegmentRow


_PRESENT_SEGMENTS = Query(
    VersionedSegmentRow,
    text(f"""
    SELECT s.version, {METADATA_COLUMNS} FROM remote_log_segment s
    WHERE s.topic_id = :topic_id AND s.partition = :partition AND s.version > :after AND s.version <= :until
      AND NOT EXISTS (
        SELECT FROM remote_log_partition p
        WHERE p.topic_id = :topic_id AND p.partition = :partition AND p.delete_state = {_FORGOTTEN})
    ORDER BY s.version LIMIT :page_size
    """),
)


class _PartitionEventRow(NamedTuple):
    """An entry of the history that changes a partition's deletion or its log start offset."""

    version: int
    delete_state: int | None
    earliest_log_offset: int | None


_PRESENT_STATE = Query(
    _PartitionEventRow,
    text(f"""
    (SELECT e.version, e.delete_state, NULL::bigint AS earliest_log_offset
     FROM remote_log_segment_event e
     JOIN remote_log_partition p
       ON p.topic_id = e.topic_id AND p.partition = e.partition AND p.delete_state = e.delete_state
     WHERE e.topic_id = :topic_id AND e.partition = :partition AND e.version <= :until
     ORDER BY e.version DESC LIMIT 1)
    UNION ALL
    (SELECT e.version, NULL, e.earliest_log_offset
     FROM remote_log_segment_event e
     JOIN remote_log_partition p ON p.topic_id = e.topic_id AND p.partition = e.partition
     WHERE e.topic_id = :topic_id
       AND e.partition = :partition
       AND e.version <= :until
       AND e.earliest_log_offset = p.earliest_log_offset
       AND p.delete_state IS DISTINCT FROM {_FORGOTTEN}
     ORDER BY e.version DESC LIMIT 1)
    ORDER BY version
    """),
)


class EventRow(NamedTuple):
    """Any entry of the history. One that is not `of_segment` changes the partition itself."""

    version: int
    delete_state: int | None
    earliest_log_offset: int | None
    of_segment: SegmentEventRow | None


EVENTS_OF: Final = """
SELECT e.version, e.delete_state, e.earliest_log_offset,
  e.segment_id, e.to_state, e.broker_id, e.event_timestamp_ms, e.custom_metadata,
  coalesce(
    to_jsonb(s) - 'custom_metadata',
    e.gone_segment,
    (SELECT g.gone_segment FROM remote_log_segment_event g
     WHERE g.segment_id = e.segment_id AND g.gone_segment IS NOT NULL LIMIT 1)) AS segment
FROM remote_log_segment_event e
LEFT JOIN remote_log_segment s ON s.segment_id = e.segment_id"""
"""The start of a query for `EventRow`s."""

_EVENTS = Query(
    EventRow,
    text(f"""
    {EVENTS_OF}
    WHERE e.topic_id = :topic_id AND e.partition = :partition AND e.version > :after
    ORDER BY e.version LIMIT :page_size
    """),
)


class RemoteLogWatch:
    """Streams of changes that can be resumed from any version."""

    def __init__(self, database: Database, poll: WatchPoll, *, page_size: int) -> None:
        self._database = database
        self._poll = poll
        self._page_size = page_size
        # Keeps thousands of watches that start after a restart from exhausting the pool.
        self._reads = asyncio.Semaphore(_READS_AT_ONCE)

    async def changes(
        self, tip: TopicIdPartition, from_version: int
    ) -> AsyncIterator[PartitionChange]:
        """Yields a partition's changes after `from_version`, and then waits for new ones without end.

        From version 0, it begins with the partition's present state instead of its history.

        Raises:
            OffsetOutOfRangeError: The changes after `from_version` have been pruned.
        """
        await self._poll.run()
        # The poll sets `woken` whenever the partition changes. It is registered before the first
        # read, so that no change is missed.
        woken = asyncio.Event()
        self._poll.add(tip, woken, from_version)
        try:
            current_version, history_from = await self._versions(tip)
            if 0 < from_version < history_from:  # The history is pruned up to `history_from`.
                raise OffsetOutOfRangeError(
                    f"changes of {tip} up to version {history_from} were pruned from the history; watch from 0",
                    metadata={"offset": str(from_version)},
                )
            self._poll.has_read(tip, current_version)
            if from_version == 0:
                async for change in self._present(tip, current_version):
                    yield change
            # The caller has everything up to `version`. If that is all there is, wait for a change
            # before querying the history.
            version = from_version or current_version
            if version >= current_version:
                await woken.wait()
                woken.clear()
            events = self._events(tip, version, woken)
            async with aclosing(events):
                async for change in events:
                    yield change
        finally:
            self._poll.remove(tip, woken)

    async def _events(
        self, tip: TopicIdPartition, version: int, woken: asyncio.Event
    ) -> AsyncGenerator[PartitionChange]:
        """Yields the history after a version, then new changes."""
        while True:
            rows = await self._rows(_EVENTS, tip, after=version, page_size=self._page_size)
            for row in rows:
                version = row.version
                if (changed := change_from_event(tip, row)) is not None:
                    yield changed
            if not rows:
                await woken.wait()
                woken.clear()

    async def _present(self, tip: TopicIdPartition, until: int) -> AsyncIterator[PartitionChange]:
        """Yields the partition's present state up to the version `until`, as changes in version order.

        The state is its segments, its log start and the state of its deletion. A segment that
        changes meanwhile may be left out here, and appears in the history with its later version.
        """
        # The log start and the deletion state are at most two changes. They are merged by version
        # into the pages of segments.
        partition_changes = deque(
            _partition_change(row) for row in await self._rows(_PRESENT_STATE, tip, until=until)
        )
        last_version = 0
        while True:
            rows = await self._rows(
                _PRESENT_SEGMENTS, tip, after=last_version, until=until, page_size=self._page_size
            )
            for row in rows:
                last_version = row.version
                while partition_changes and partition_changes[0].version < last_version:
                    yield partition_changes.popleft()
                yield PartitionChange(
                    version=last_version, segment=segment_from_row(tip, row.segment)
                )
            if len(rows) < self._page_size:
                break
        for change in partition_changes:
            yield change

    async def _versions(self, tip: TopicIdPartition) -> tuple[int, int]:
        """Returns the partition's current version, and the version up to which changes may have been pruned."""
        rows = await self._rows(_CURRENT_VERSION, tip)
        return (rows[0].version, rows[0].history_from_version or 0) if rows else (0, 0)

    async def _rows[R: tuple[object, ...]](
        self, query: Query[R], tip: TopicIdPartition, **parameters: object
    ) -> Sequence[R]:
        async with self._reads:
            return await self._database.fetch(query, partition_key(tip).values | parameters)


def change_from_event(tip: TopicIdPartition, row: EventRow) -> PartitionChange | None:
    """Converts a history entry to a change; None if the segment was purged with its partition."""
    if row.of_segment is None:
        return _partition_change(row)
    if (segment := segment_at_event(tip, row.of_segment)) is None:
        return None
    return PartitionChange(version=row.version, segment=segment)


def _partition_change(row: EventRow | _PartitionEventRow) -> PartitionChange:
    state = row.delete_state
    return PartitionChange(
        version=row.version,
        delete_state=None if state is None else RemotePartitionDeleteState(state),
        earliest_log_offset=row.earliest_log_offset,
    )
