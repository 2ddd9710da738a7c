"""Reconstructs a partition's segments at a past time, and finds how far they were deleted."""

from collections.abc import AsyncIterator
from typing import Final

from aquifer_core.errors import OffsetOutOfRangeError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.remote_log import rows

_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_GONE: Final = int(RemoteLogSegmentState.DELETE_SEGMENT_FINISHED)

_HISTORY_FROM: Final = text("""
SELECT history_from_ms FROM remote_log_partition WHERE topic_id = :topic_id AND partition = :partition
""")

# A segment's other fields are in its row, or in the history entry of its deletion.
_AT: Final = Query(
    rows.SegmentEventRow,
    text(f"""
    WITH newest AS (
      SELECT DISTINCT ON (segment_id) segment_id, to_state, broker_id, event_timestamp_ms, custom_metadata
      FROM remote_log_segment_event
      WHERE topic_id = :topic_id AND partition = :partition AND segment_id IS NOT NULL AND timestamp_ms <= :timestamp_ms
      ORDER BY segment_id, sequence DESC),
    known AS (
      SELECT n.*, coalesce(to_jsonb(s) - 'custom_metadata', (
        SELECT g.gone_segment FROM remote_log_segment_event g
        WHERE g.segment_id = n.segment_id AND g.gone_segment IS NOT NULL LIMIT 1)) AS segment
      FROM newest n LEFT JOIN remote_log_segment s ON s.segment_id = n.segment_id
      WHERE n.to_state <> {_GONE})
    SELECT * FROM known WHERE segment IS NOT NULL ORDER BY (segment ->> 'start_offset')::bigint, segment_id
    """),
)

_HIGHEST_DELETED: Final = text(f"""
WITH deleted AS MATERIALIZED (
  SELECT coalesce(to_jsonb(s) - 'custom_metadata', (
    SELECT g.gone_segment FROM remote_log_segment_event g
    WHERE g.segment_id = e.segment_id AND g.gone_segment IS NOT NULL LIMIT 1)) AS segment
  FROM remote_log_segment_event e LEFT JOIN remote_log_segment s ON s.segment_id = e.segment_id
  WHERE e.topic_id = :topic_id AND e.partition = :partition AND e.from_state = {_FINISHED} AND e.to_state > {_FINISHED})
SELECT max((segment ->> 'end_offset')::bigint) FROM deleted
WHERE segment -> 'leader_epochs' @> to_jsonb(CAST(:leader_epoch AS integer))
""")


class RemoteLogHistoryReader:
    """Searches the history; too slow for the data path."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def highest_deleted_offset(self, tip: TopicIdPartition, leader_epoch: int) -> int | None:
        """Returns the highest end offset of the epoch's finished segments whose deletion the history records."""
        values = rows.partition_key(tip).values | {"leader_epoch": leader_epoch}
        offset: int | None = await self._database.scalar(_HIGHEST_DELETED, values)
        return offset

    async def segments_at(
        self, tip: TopicIdPartition, timestamp_ms: int
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        """Yields a partition's segments as they were at a past time, by start offset.

        Raises:
            OffsetOutOfRangeError: The history does not reach back that far.
        """
        values = rows.partition_key(tip).values | {"timestamp_ms": timestamp_ms}

        async def work(connection: AsyncConnection) -> list[rows.SegmentEventRow]:
            start_ms = await connection.scalar(_HISTORY_FROM, values)
            if start_ms is not None and timestamp_ms < start_ms:
                raise OffsetOutOfRangeError(
                    f"the history of {tip} starts at {start_ms} ms and does not cover {timestamp_ms} ms",
                    metadata={"offset": str(timestamp_ms)},
                )
            return await _AT.rows(connection, values)

        for row in await self._database.snapshot(work):
            if (segment := rows.segment_at_event(tip, row)) is not None:
                yield segment
