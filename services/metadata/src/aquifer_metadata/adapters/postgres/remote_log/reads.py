"""Queries of a partition's remote segments. Each query, or each page of one, is a single statement.

`tip` is a `TopicIdPartition`. A partition whose deletion has finished appears to have no segments.
"""

import uuid
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, NamedTuple

from aquifer_core.capabilities.log_start import RecordedLogStart
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import SegmentEvent
from aquifer_core.remote_log.lineage import has_records_of, lineage_entries
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from sqlalchemy import TextClause, text

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.remote_log.lookups import FLOOR
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    METADATA_COLUMNS,
    SegmentRow,
    partition_key,
    segment_from_row,
    segment_uuid,
)

_FORGOTTEN = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)
_FINISHED = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_FIRST_ID = uuid.UUID(bytes=KafkaUuid.ZERO.raw)
_LAST_ID = uuid.UUID(int=2**128 - 1)

_NOT_FORGOTTEN = f"""NOT EXISTS (
  SELECT FROM remote_log_partition p
  WHERE p.topic_id = :topic_id AND p.partition = :partition AND p.delete_state = {_FORGOTTEN})"""

_FLOOR = FLOOR.format(
    topic_id=":topic_id", partition=":partition", leader_epoch=":leader_epoch", offset=":offset"
)

# An old epoch has no row of its own, and is answered from the segments that it still has.
_OF_EPOCH = "topic_id = :topic_id AND partition = :partition AND leader_epoch = :leader_epoch"
HIGHEST = text(f"""
SELECT coalesce(
  (SELECT highest_offset FROM remote_log_epoch WHERE {_OF_EPOCH}),
  (SELECT end_offset
   FROM remote_log_segment_epoch
   WHERE {_OF_EPOCH} AND referenced
   ORDER BY start_offset DESC LIMIT 1)) AS highest_offset
WHERE {_NOT_FORGOTTEN}
""")

PAGE = Query(
    SegmentRow,
    text(f"""
    SELECT {METADATA_COLUMNS} FROM remote_log_segment s
    WHERE s.topic_id = :topic_id AND s.partition = :partition
      AND (s.start_offset, s.segment_id) > (:after_offset, :after_id) AND {_NOT_FORGOTTEN}
    ORDER BY s.start_offset, s.segment_id LIMIT :page_size
    """),
)


class _IdRow(NamedTuple):
    segment_id: uuid.UUID


_IDS_OF_EPOCH = Query(
    _IdRow,
    text(f"""
    SELECT s.segment_id FROM remote_log_segment_epoch e JOIN remote_log_segment s ON s.segment_id = e.segment_id
    WHERE e.topic_id = :topic_id AND e.partition = :partition AND e.leader_epoch = :leader_epoch AND {_NOT_FORGOTTEN}
    ORDER BY s.start_offset, s.segment_id
    """),
)

_BY_IDS = Query(
    SegmentRow,
    text(f"""
    SELECT {METADATA_COLUMNS} FROM remote_log_segment s WHERE s.segment_id = ANY(:ids)
    ORDER BY s.start_offset, s.segment_id
    """),
)

_SIZE = text(f"""
SELECT coalesce(sum(s.segment_size_bytes), 0)::bigint
FROM remote_log_segment_epoch e JOIN remote_log_segment s ON s.segment_id = e.segment_id
WHERE e.topic_id = :topic_id AND e.partition = :partition AND e.leader_epoch = :leader_epoch AND {_NOT_FORGOTTEN}
""")

_NEXT_WITH_TXN_INDEX = Query(
    SegmentRow,
    text(f"""
    WITH first AS ({_FLOOR}),
    found AS (
      SELECT e.segment_id, e.start_offset FROM first, remote_log_segment_epoch e
      WHERE first.end_offset >= :offset
        AND e.topic_id = :topic_id AND e.partition = :partition AND e.leader_epoch = :leader_epoch
        AND e.start_offset >= first.start_offset AND e.referenced AND NOT e.txn_index_empty
      ORDER BY e.start_offset LIMIT 1),
    chain AS (
      SELECT e.start_offset, lag(e.end_offset) OVER (ORDER BY e.start_offset) AS reached
      FROM first, found, remote_log_segment_epoch e
      WHERE e.topic_id = :topic_id AND e.partition = :partition AND e.leader_epoch = :leader_epoch
        AND e.start_offset BETWEEN first.start_offset AND found.start_offset AND e.referenced)
    SELECT {METADATA_COLUMNS} FROM found JOIN remote_log_segment s ON s.segment_id = found.segment_id
    WHERE {_NOT_FORGOTTEN} AND NOT EXISTS (SELECT FROM chain WHERE start_offset > reached + 1)
    """),
)

_BY_TIMESTAMP = Query(
    SegmentRow,
    text(f"""
    SELECT {METADATA_COLUMNS}
    FROM remote_log_segment s
    WHERE s.topic_id = :topic_id
      AND s.partition = :partition
      AND s.state = {_FINISHED}
      AND s.max_timestamp_ms >= :timestamp_ms
      AND s.end_offset >= :min_end_offset
      AND {_NOT_FORGOTTEN}
      AND s.start_offset >= :after_start
      AND (s.start_offset, -s.end_offset, s.segment_id)
        > (:after_start, -CAST(:after_end AS bigint), :after_id)
    ORDER BY s.start_offset, s.end_offset DESC, s.segment_id
    LIMIT :page_size
    """),
)

_EARLIEST = text(f"""
SELECT earliest_log_offset FROM remote_log_partition
WHERE topic_id = :topic_id AND partition = :partition AND delete_state IS DISTINCT FROM {_FORGOTTEN}
""")


class _StartRow(NamedTuple):
    """A recorded log start offset, and the epoch of the leader that has recorded it."""

    earliest_log_offset: int
    leader_epoch: int | None


# Pruning keeps the event of the current offset. An offset that a rebuild restored has none.
_RECORDED_START = Query(
    _StartRow,
    text(f"""
    SELECT p.earliest_log_offset, (
      SELECT e.leader_epoch FROM remote_log_segment_event e
      WHERE e.topic_id = :topic_id AND e.partition = :partition AND e.earliest_log_offset = p.earliest_log_offset
      ORDER BY e.version DESC LIMIT 1) AS leader_epoch
    FROM remote_log_partition p
    WHERE p.topic_id = :topic_id AND p.partition = :partition AND p.earliest_log_offset IS NOT NULL
      AND p.delete_state IS DISTINCT FROM {_FORGOTTEN}
    """),
)


class _HistoryRow(NamedTuple):
    sequence: int
    from_state: int | None
    to_state: int
    broker_id: int
    leader_epoch: int | None
    reason: str
    trace_id: str
    timestamp_ms: int


_HISTORY = Query(
    _HistoryRow,
    text("""
    SELECT sequence, from_state, to_state, broker_id, leader_epoch, reason, trace_id, timestamp_ms
    FROM remote_log_segment_event
    WHERE segment_id = :segment_id AND topic_id = :topic_id AND partition = :partition
    ORDER BY sequence
    """),
)

_MATCHES_PER_READ = 32


class RemoteLogReads:
    """Reads remote segment metadata."""

    def __init__(self, database: Database, *, page_size: int) -> None:
        self._database = database
        self._page_size = page_size

    async def highest_offset(self, tip: TopicIdPartition, leader_epoch: int) -> int | None:
        return await self._number(HIGHEST, tip, leader_epoch=leader_epoch)

    async def segments(
        self, tip: TopicIdPartition, leader_epoch: int | None = None, *, from_offset: int = 0
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        """Yields the segments of a partition, or of one leader epoch, by start offset.

        It reads one page at a time. Without a leader epoch, segments that start before
        `from_offset` are left out; with one, `from_offset` is ignored.
        """
        pages = (
            self._pages(tip, from_offset)
            if leader_epoch is None
            else self._pages_of(tip, leader_epoch)
        )
        async for page in pages:
            for row in page:
                yield segment_from_row(tip, row)

    async def size(self, tip: TopicIdPartition, leader_epoch: int) -> int:
        return await self._number(_SIZE, tip, leader_epoch=leader_epoch) or 0

    async def next_with_txn_index(
        self, tip: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the epoch's first segment from `offset` on that may have a transaction index.

        Returns None if no segment holds the offset, or if a hole in the offsets comes first.
        """
        rows = await self._rows(_NEXT_WITH_TXN_INDEX, tip, leader_epoch=leader_epoch, offset=offset)
        return segment_from_row(tip, rows[0]) if rows else None

    async def by_timestamp(
        self,
        tip: TopicIdPartition,
        lineage: Mapping[int, int],
        timestamp_ms: int,
        min_end_offset: int,
    ) -> RemoteLogSegmentMetadata | None:
        """Returns the first finished segment whose maximum timestamp is at least `timestamp_ms`, or None.

        The part of the segment that belongs to the `lineage` must reach `min_end_offset`.
        """
        entries = lineage_entries(lineage)
        after: dict[str, Any] = {"after_start": -1, "after_end": 0, "after_id": _FIRST_ID}
        while True:
            rows = await self._rows(
                _BY_TIMESTAMP,
                tip,
                timestamp_ms=timestamp_ms,
                min_end_offset=min_end_offset,
                page_size=_MATCHES_PER_READ,
                **after,
            )
            for row in rows:
                segment = segment_from_row(tip, row)
                if has_records_of(segment, entries, min_end_offset):
                    return segment
            if len(rows) < _MATCHES_PER_READ:
                return None
            # The next page starts after the last segment's key. A count of rows to skip would not
            # do, because earlier rows may be deleted concurrently.
            after = {
                "after_start": segment.start_offset,
                "after_end": segment.end_offset,
                "after_id": segment_uuid(segment.segment_id),
            }

    async def earliest_log_offset(self, tip: TopicIdPartition) -> int | None:
        return await self._number(_EARLIEST, tip)

    async def recorded_log_start(self, tip: TopicIdPartition) -> RecordedLogStart | None:
        rows = await self._rows(_RECORDED_START, tip)
        if not rows:
            return None
        return RecordedLogStart(
            offset=rows[0].earliest_log_offset, leader_epoch=rows[0].leader_epoch
        )

    async def history(self, segment_id: RemoteLogSegmentId) -> list[SegmentEvent]:
        rows = await self._rows(
            _HISTORY, segment_id.topic_id_partition, segment_id=segment_uuid(segment_id)
        )
        return [_event(segment_id, row) for row in rows]

    async def _pages(
        self, tip: TopicIdPartition, from_offset: int
    ) -> AsyncIterator[Sequence[SegmentRow]]:
        """Yields pages of the segments that start at or after `from_offset`, by start offset and id."""
        # Each page starts after a key. This key sorts after every segment below `from_offset`.
        after_offset, after_id = from_offset - 1, _LAST_ID
        while True:
            page = await self._rows(
                PAGE, tip, after_offset=after_offset, after_id=after_id, page_size=self._page_size
            )
            yield page
            if len(page) < self._page_size:
                return
            after_offset, after_id = page[-1].start_offset, page[-1].segment_id

    async def _pages_of(
        self, tip: TopicIdPartition, leader_epoch: int
    ) -> AsyncIterator[Sequence[SegmentRow]]:
        """Yields pages of the segments that have records of a leader epoch, by start offset."""
        rows = await self._rows(_IDS_OF_EPOCH, tip, leader_epoch=leader_epoch)
        ids = [row.segment_id for row in rows]
        for first in range(0, len(ids), self._page_size):
            yield await self._rows(_BY_IDS, tip, ids=ids[first : first + self._page_size])

    async def _rows[R: tuple[object, ...]](
        self, query: Query[R], tip: TopicIdPartition, **parameters: object
    ) -> Sequence[R]:
        return await self._database.fetch(query, partition_key(tip).values | parameters)

    async def _number(
        self, query: TextClause, tip: TopicIdPartition, **parameters: object
    ) -> int | None:
        """Returns the only value of a query about a partition, or None if it finds no row."""
        values = partition_key(tip).values | parameters
        number: int | None = await self._database.scalar(query, values)
        return number


def _event(segment_id: RemoteLogSegmentId, row: _HistoryRow) -> SegmentEvent:
    before = row.from_state
    return SegmentEvent(
        sequence=row.sequence,
        segment_id=segment_id,
        from_state=None if before is None else RemoteLogSegmentState(before),
        to_state=RemoteLogSegmentState(row.to_state),
        broker_id=row.broker_id,
        leader_epoch=row.leader_epoch,
        reason=row.reason,
        trace_id=row.trace_id,
        timestamp_ms=row.timestamp_ms,
    )
