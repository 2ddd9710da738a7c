"""Stores the store binding, and answers queries across all remote partitions.

The *binding* is the id and location of the object store that the database's metadata describes.
"""

import hashlib
import uuid
from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.store_binding import OwnerState, StoreBinding
from aquifer_core.errors import ConcurrentUpdateError, InvalidRequestError, UnavailableError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.origins import ANOTHER_PLUGIN
from aquifer_core.remote_log.replacement import FAN_IN, MAX_REWRITTEN_BYTES
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.remote_log.kafka_clusters import LAST_REASON
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    SEGMENT_COLUMNS,
    SegmentRow,
    segment_from_row,
)
from aquifer_metadata.domain.remote_store import RemoteUsage
from aquifer_metadata.domain.trash import KAFKA_TIERING_DISABLED, KAFKA_TOPIC_DELETED


class _BindingRow(NamedTuple):
    store_id: str
    location: str


_BINDING: Final = Query(_BindingRow, text("SELECT store_id, location FROM remote_store"))

_BIND: Final = text("""
INSERT INTO remote_store AS r (id, store_id, location) VALUES (1, :store_id, :location)
ON CONFLICT (id) DO UPDATE SET store_id = excluded.store_id, location = excluded.location
WHERE (r.store_id, r.location) IN ((:expected_id, :expected_location), (excluded.store_id, excluded.location))
RETURNING id
""")


class _SeedRow(NamedTuple):
    """What a new store id is derived from, and the present binding if there is one."""

    cluster_id: str
    revision: str | None
    binding: _BindingRow | None


# `xmin` changes with every write of the row, so a store that is adopted at an earlier location gets a new id.
_ID_SEED: Final = Query(
    _SeedRow,
    text("""
    SELECT c.cluster_id, r.xmin::text AS revision, r.store_id, r.location
    FROM cluster c
    LEFT JOIN remote_store r ON true
    """),
)


class _OwnerRow(NamedTuple):
    cluster_id: str
    version: int
    has_topic: bool
    storage_claims: bool
    is_new: bool
    running: bool


_OWNER: Final = Query(
    _OwnerRow,
    text("""
    SELECT cluster_id, version,
      EXISTS (
        SELECT FROM topic WHERE topic_id = :topic_id
        UNION ALL
        SELECT FROM deleted_topic WHERE topic_id = :topic_id) AS has_topic,
      EXISTS (SELECT FROM cluster_recovery WHERE storage_claims) AS storage_claims,
      admission <> 'admitted' AS is_new,
      CASE
        WHEN EXISTS (SELECT FROM broker) OR EXISTS (SELECT FROM topic)
          THEN EXISTS (SELECT FROM broker WHERE alive AND lease_expires_at > now())
        ELSE EXISTS (
          SELECT FROM remote_log_partition WHERE highest_leader_epoch >= 0 AND delete_state IS NULL)
      END AS running
    FROM cluster
    """),
)

_ADMIT: Final = text(
    "UPDATE cluster SET admission = :admission WHERE cluster_id = :cluster_id AND admission NOT "
    "IN ('admitted', :admission)"
)


class _WalSampleRow(NamedTuple):
    cluster_id: str
    names: list[str]


_WAL_SAMPLE: Final = Query(
    _WalSampleRow,
    text("""
    SELECT cluster_id, ARRAY(
      SELECT name FROM wal_file f WHERE EXISTS (SELECT FROM wal_pin p WHERE p.name = f.name)
      ORDER BY epoch DESC, created_ms DESC LIMIT 16) AS names
    FROM cluster
    """),
)


class _PartitionRow(NamedTuple):
    topic: str
    topic_id: KafkaUuid
    partition: int


class _TopicSegmentRow(NamedTuple):
    partition: _PartitionRow
    segment: SegmentRow


_SAMPLE: Final = Query(
    _TopicSegmentRow,
    text(f"""
    SELECT p.topic, {SEGMENT_COLUMNS}
    FROM remote_log_partition p,
      LATERAL (
        SELECT *
        FROM remote_log_segment
        WHERE topic_id = p.topic_id
          AND partition = p.partition
          AND state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d}
        ORDER BY start_offset DESC LIMIT 1) s
    WHERE p.delete_state IS NULL AND {LAST_REASON} IS DISTINCT FROM '{ANOTHER_PLUGIN}'
    ORDER BY s.updated_at_ms DESC LIMIT 16
    """),
)

# While brokers work through deleted partitions at speed, a storage service would only repeat their
# requests, so it waits up to an hour.
_BROKERS_ARE_DELETING: Final = f"""
(SELECT count(*) >= 100
 FROM (
   SELECT reason, timestamp_ms FROM remote_log_segment_event ORDER BY sequence DESC LIMIT 2000) e
 WHERE reason IN ('{KAFKA_TOPIC_DELETED}', '{KAFKA_TIERING_DISABLED}')
   AND timestamp_ms > :before_ms)
"""
_STALLED: Final = Query(
    _TopicSegmentRow,
    text(f"""
    SELECT p.topic, {SEGMENT_COLUMNS}
    FROM remote_log_segment s
    JOIN remote_log_partition p USING (topic_id, partition)
    WHERE s.state = {RemoteLogSegmentState.DELETE_SEGMENT_STARTED:d}
      AND s.segment_id > :after
      AND s.updated_at_ms <= :before_ms
      AND p.delete_state IS NULL
      AND NOT EXISTS (SELECT FROM {HOSTED} t WHERE t.topic_id = s.topic_id)
      AND (s.updated_at_ms <= :before_ms - 3600000 OR NOT {_BROKERS_ARE_DELETING})
    ORDER BY s.segment_id LIMIT 500
    """),
)


class _ListedPartitionRow(NamedTuple):
    partition: _PartitionRow
    has_segments: bool


_PARTITIONS: Final = Query(
    _ListedPartitionRow,
    text("""
    SELECT p.topic, p.topic_id, p.partition,
      EXISTS (
        SELECT FROM remote_log_segment s WHERE s.topic_id = p.topic_id AND s.partition = p.partition
      ) AS has_segments
    FROM remote_log_partition p
    WHERE :topic IN (p.topic, '') AND p.delete_state IS NULL
    ORDER BY p.topic_id, p.partition
    """),
)

_USAGE_PAGE: Final = 1000
_FINISHED_SEGMENTS: Final = f"""
remote_log_segment s
WHERE s.topic_id = p.topic_id
  AND s.partition = p.partition
  AND s.state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d}
"""
_USAGE: Final = Query(
    RemoteUsage,
    text(f"""
    SELECT p.topic_id, p.topic, p.partition, total.segments,
      coalesce(total.size_bytes, 0) AS size_bytes,
      coalesce(oldest.start_offset, 0) AS start_offset,
      coalesce(total.end_offset + 1, 0) AS end_offset,
      coalesce(oldest.segment_size_bytes, 0) AS first_size_bytes,
      coalesce(oldest.end_offset + 1, 0) AS first_end_offset,
      coalesce(nullif(oldest.max_timestamp_ms, -1), oldest.event_timestamp_ms, 0) AS first_timestamp_ms,
      total.unmerged AS unmerged_segments,
      coalesce(total.uncompacted_bytes, 0) AS uncompacted_bytes,
      coalesce(replaced.size_bytes, 0) AS replaced_bytes
    FROM (
      SELECT topic_id, topic, partition
      FROM remote_log_partition
      WHERE (topic_id, partition) > (:topic_id, :partition)
        AND :topic IN (topic, '')
        AND delete_state IS NULL
      ORDER BY topic_id, partition LIMIT {_USAGE_PAGE}) p
    CROSS JOIN LATERAL (
      SELECT count(*) AS segments, sum(segment_size_bytes)::bigint AS size_bytes,
        max(end_offset) AS end_offset,
        count(*) FILTER (WHERE rewrite IS NULL AND segment_size_bytes <= {MAX_REWRITTEN_BYTES // FAN_IN})
          AS unmerged,
        sum(segment_size_bytes)
          FILTER (WHERE coalesce((rewrite ->> 'compacted_below')::bigint, 0) <= end_offset)::bigint
          AS uncompacted_bytes
      FROM {_FINISHED_SEGMENTS}) total
    LEFT JOIN (
      SELECT topic_id, partition, sum(segment_size_bytes)::bigint AS size_bytes
      FROM remote_log_segment
      WHERE state = {RemoteLogSegmentState.DELETE_SEGMENT_STARTED:d} AND kept_until IS NOT NULL
      GROUP BY 1, 2) replaced USING (topic_id, partition)
    LEFT JOIN LATERAL (SELECT * FROM {_FINISHED_SEGMENTS} ORDER BY start_offset LIMIT 1) oldest ON true
    ORDER BY p.topic_id, p.partition
    """),
)


class SqlRemoteStore:
    """Implements `domain.remote_store.RemoteStore`."""

    def __init__(self, database: Database, clock: Clock) -> None:
        self._database = database
        self._clock = clock

    async def binding(self) -> StoreBinding | None:
        rows = await self._read(_BINDING)
        return _binding(rows[0]) if rows else None

    async def new_store_id(self, location: str) -> tuple[StoreBinding | None, str]:
        """Returns the present binding, if any, and the id for a new store at `location`.

        Every caller gets the same id until the binding changes.
        """
        row = await self._read_cluster(_ID_SEED)
        digest = hashlib.sha256(f"{row.cluster_id} {row.revision} {location}".encode())
        return _binding(row.binding) if row.binding else None, str(KafkaUuid(digest.digest()[:16]))

    async def owner(self, topic_id: KafkaUuid | None) -> OwnerState:
        """Describes the cluster that this database belongs to, and says whether it has the given topic."""
        row = await self._read_cluster(_OWNER, topic_id=to_uuid(topic_id or KafkaUuid.ZERO))
        return OwnerState(
            cluster_id=row.cluster_id,
            version=row.version,
            running=row.running,
            has_topic=row.has_topic,
            storage_claims=row.storage_claims,
            is_new=row.is_new,
        )

    async def admit(self, cluster_id: str, *, store_is_used: bool) -> None:
        values = {"cluster_id": cluster_id, "admission": "refused" if store_is_used else "admitted"}
        await self._database.execute(_ADMIT, values)

    async def sample_wal_files(self) -> tuple[str, list[str]]:
        row = await self._read_cluster(_WAL_SAMPLE)
        return row.cluster_id, row.names

    async def bind(self, binding: StoreBinding, expected: StoreBinding | None) -> None:
        """Stores `binding` if the database has no binding yet, or has `expected` or `binding` itself.

        Raises:
            InvalidRequestError: The location has an unknown scheme.
            ConcurrentUpdateError: The database has another binding.
        """
        if not binding.location.startswith(("s3://", "gs://", "az://", "file:///")):
            raise InvalidRequestError(
                f"invalid store location {binding.location!r}; use s3://BUCKET/PREFIX, "
                "gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file://ROOT/PREFIX"
            )
        values = {
            "store_id": binding.store_id,
            "location": binding.location,
            "expected_id": (expected or binding).store_id,
            "expected_location": (expected or binding).location,
        }

        async def work(connection: AsyncConnection) -> object:
            return await connection.scalar(_BIND, values)

        if await self._database.write(work) is None:
            raise ConcurrentUpdateError("the store binding was changed concurrently; try again")

    async def sample_segments(self) -> list[RemoteLogSegmentMetadata]:
        return _segments(await self._read(_SAMPLE))

    async def stalled_deletions(
        self, min_age_ms: int
    ) -> AsyncIterator[list[RemoteLogSegmentMetadata]]:
        """Yields pages of the segments whose deletion has been unfinished for `min_age_ms`.

        Managers finish the deletions of broker nodes' topics, and of partitions that are being
        deleted. Those are left out, so the segments here are mainly Apache Kafka's.
        """
        before_ms, after = self._clock.now_ms() - min_age_ms, uuid.UUID(int=0)
        while rows := await self._read(_STALLED, before_ms=before_ms, after=after):
            yield _segments(rows)
            after = rows[-1].segment.segment_id

    async def partitions(self, topic: str) -> list[tuple[TopicIdPartition, bool]]:
        rows = await self._read(_PARTITIONS, topic=topic)
        return [(_partition(row.partition), row.has_segments) for row in rows]

    async def usage(self, topic: str) -> AsyncIterator[list[RemoteUsage]]:
        """Yields pages of each partition's remote usage, for the topics of this name, or for all if it is empty.

        Each page is a statement of its own, so that no statement reads all segments.
        """
        values = {"topic": topic, "topic_id": uuid.UUID(int=0), "partition": -1}
        while rows := await self._database.fetch(_USAGE, values):
            yield rows
            if len(rows) < _USAGE_PAGE:
                return
            values |= {"topic_id": to_uuid(rows[-1].topic_id), "partition": rows[-1].partition}

    async def _read_cluster[R: tuple[object, ...]](self, query: Query[R], **values: object) -> R:
        if rows := await self._read(query, **values):
            return rows[0]
        raise UnavailableError("the cluster has not been initialized yet", retry_after_ms=500)

    async def _read[R: tuple[object, ...]](self, query: Query[R], **values: object) -> Sequence[R]:
        return await self._database.fetch(query, values)


def _binding(row: _BindingRow) -> StoreBinding:
    return StoreBinding(store_id=row.store_id, location=row.location)


def _partition(row: _PartitionRow) -> TopicIdPartition:
    return TopicIdPartition(row.topic_id, row.topic, row.partition)


def _segments(rows: Sequence[_TopicSegmentRow]) -> list[RemoteLogSegmentMetadata]:
    return [segment_from_row(_partition(row.partition), row.segment) for row in rows]
