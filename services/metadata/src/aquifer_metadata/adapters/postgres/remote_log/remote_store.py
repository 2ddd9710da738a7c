"""The store binding, and queries across all partitions."""

import uuid
from collections.abc import AsyncIterator
from typing import Final

from aquifer_core.errors import ConcurrentUpdateError, InvalidRequestError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.store_binding import StoreBinding
from sqlalchemy import TextClause, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    SEGMENT_COLUMNS,
    Columns,
    segment_from_row,
)

_BINDING: Final = text("SELECT store_id, location FROM remote_store")

_BIND: Final = text("""
INSERT INTO remote_store AS r (id, store_id, location) VALUES (1, :store_id, :location)
ON CONFLICT (id) DO UPDATE SET store_id = excluded.store_id, location = excluded.location
WHERE (r.store_id, r.location) IN ((:expected_id, :expected_location), (excluded.store_id, excluded.location))
RETURNING id
""")

_SAMPLE: Final = text(f"""
SELECT p.topic, {SEGMENT_COLUMNS} FROM remote_log_partition p, LATERAL (
  SELECT * FROM remote_log_segment
  WHERE topic_id = p.topic_id AND partition = p.partition AND state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d}
  ORDER BY start_offset DESC LIMIT 1) s
WHERE p.delete_state IS NULL ORDER BY s.updated_at_ms DESC LIMIT 16
""")

_STALLED: Final = text(f"""
SELECT p.topic, {SEGMENT_COLUMNS} FROM remote_log_segment s JOIN remote_log_partition p USING (topic_id, partition)
WHERE s.state = {RemoteLogSegmentState.DELETE_SEGMENT_STARTED:d} AND s.segment_id > :after AND s.updated_at_ms <= :before_ms
  AND p.delete_state IS NULL AND NOT EXISTS (SELECT FROM topic t WHERE t.topic_id = s.topic_id)
ORDER BY s.segment_id LIMIT 500
""")

_PARTITIONS: Final = text("""
SELECT p.topic, p.topic_id, p.partition,
  EXISTS (SELECT FROM remote_log_segment s WHERE s.topic_id = p.topic_id AND s.partition = p.partition) AS has_segments
FROM remote_log_partition p WHERE :topic IN (p.topic, '') AND p.delete_state IS NULL
ORDER BY p.topic_id, p.partition
""")


class SqlRemoteStore:
    """Implements `domain.remote_store.RemoteStore`."""

    def __init__(self, database: Database, clock: Clock) -> None:
        self._database = database
        self._clock = clock

    async def binding(self) -> StoreBinding | None:
        """The store that metadata describes."""
        rows = await self._read(_BINDING)
        return (
            StoreBinding(store_id=rows[0]["store_id"], location=rows[0]["location"])
            if rows
            else None
        )

    async def bind(self, binding: StoreBinding, expected: StoreBinding | None) -> None:
        """Replace the expected binding, or raise `ConcurrentUpdateError`."""
        if not binding.location.startswith(("s3://", "file:///")):
            raise InvalidRequestError(
                f"invalid store location {binding.location!r}; use s3://BUCKET/PREFIX or file://ROOT/PREFIX"
            )
        values = {
            "store_id": binding.store_id,
            "location": binding.location,
            "expected_id": (expected or binding).store_id,
            "expected_location": (expected or binding).location,
        }
        if await self._database.write(lambda connection: connection.scalar(_BIND, values)) is None:
            raise ConcurrentUpdateError("the store binding was changed concurrently; try again")

    async def sample_segments(self) -> list[RemoteLogSegmentMetadata]:
        """The last finished segments of the most recently written partitions."""
        return _segments(await self._read(_SAMPLE))

    async def stalled_deletions(
        self, min_age_ms: int
    ) -> AsyncIterator[list[RemoteLogSegmentMetadata]]:
        """Pages of unfinished deletions that no manager is responsible for."""
        before_ms, after = self._clock.now_ms() - min_age_ms, uuid.UUID(int=0)
        while rows := await self._read(_STALLED, before_ms=before_ms, after=after):
            yield _segments(rows)
            after = rows[-1]["segment_id"]

    async def partitions(self, topic: str) -> list[tuple[TopicIdPartition, bool]]:
        """Partitions of all topics with a name, each with whether it has segments."""
        rows = await self._read(_PARTITIONS, topic=topic)
        return [(_partition(row), row["has_segments"]) for row in rows]

    async def _read(self, statement: TextClause, **values: object) -> list[Columns]:
        async def work(connection: AsyncConnection) -> list[Columns]:
            return list((await connection.execute(statement, values)).mappings())

        return await self._database.read(work)


def _partition(row: Columns) -> TopicIdPartition:
    return TopicIdPartition(KafkaUuid(row["topic_id"].bytes), row["topic"], row["partition"])


def _segments(rows: list[Columns]) -> list[RemoteLogSegmentMetadata]:
    return [segment_from_row(_partition(row), row) for row in rows]
