"""Stores the reports of Apache Kafka's brokers, and which Kafka cluster owns each topic.

Each broker reports its tiered topics and the partitions that it leads. A stored report has a random
*revision*, which the broker names in its next report. A cluster *owns* the topics that it was the
first to claim.
"""

import json
import secrets
import uuid
from collections.abc import AsyncIterator, Container, Mapping, Sequence
from typing import Final, NamedTuple

from aquifer_core.ids import KafkaUuid
from aquifer_core.remote_log.origins import ANOTHER_PLUGIN, IMPORTED_UNCHECKED
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, to_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.remote_log.fates import Fates
from aquifer_metadata.domain.kafka_clusters import (
    FinalLogStart,
    KafkaTopic,
    LedPartition,
    StoredReport,
)

LAST_REASON: Final = (
    "(SELECT reason FROM remote_log_segment_event e WHERE e.segment_id = s.segment_id ORDER BY "
    "sequence DESC LIMIT 1)"
)
"""SQL for the reason of the last event of the segment `s`. Pruning keeps that event."""

# A broker measures a report only after the previous one was answered.
_TIMES: Final = """reported_at = now(),
  measured_at = least(now(), kafka_broker.reported_at + CAST(:rested_ms AS int) * interval '1 ms')"""
_HAS_PREVIOUS: Final = (
    "cluster_id = :cluster_id AND broker_id = :broker_id AND revision = :previous_revision"
)
_REPORT: Final = text(f"""
INSERT INTO kafka_broker (
  cluster_id, broker_id, reported_at, topic_ids, report, revision, has_authorizer)
VALUES (
  :cluster_id, :broker_id, now(), CAST(:topic_ids AS uuid[]), :report, :revision, :has_authorizer)
ON CONFLICT (cluster_id, broker_id) DO UPDATE SET
  {_TIMES},
  topic_ids = excluded.topic_ids,
  report = excluded.report,
  revision = excluded.revision,
  has_authorizer = excluded.has_authorizer
""")
_REPORT_CHANGED: Final = text(f"""
UPDATE kafka_broker
SET {_TIMES},
  topic_ids = CAST(:topic_ids AS uuid[]),
  report = :report,
  revision = :revision,
  has_authorizer = :has_authorizer
WHERE {_HAS_PREVIOUS}
""")
_NAMED_BEFORE: Final = text(
    "SELECT unnest(topic_ids) FROM kafka_broker WHERE cluster_id = :cluster_id AND broker_id = :broker_id"
)
_REPORT_UNCHANGED: Final = text(f"UPDATE kafka_broker SET {_TIMES} WHERE {_HAS_PREVIOUS}")
# Stored by 0.4.0: reports without a revision.
_REVISIONS: Final = text("""
SELECT cluster_id, broker_id, coalesce(revision::text, reported_at::text),
  reported_at > now() - CAST(:within_ms AS int) * interval '1 ms'
FROM kafka_broker
ORDER BY cluster_id, broker_id
""")
# Unchanged rows are not even locked, since nearly all of a report is repeated.
_KEEP_LED: Final = text("""
INSERT INTO kafka_partition AS k (
  topic_id, partition, topic, leader_epoch, log_start_offset, latest_epochs)
SELECT n.*
FROM (
  SELECT (r ->> 0)::uuid AS topic_id, (r ->> 1)::int AS partition, r ->> 2, (r ->> 3)::int,
    (r ->> 4)::bigint, r -> 5
  FROM jsonb_array_elements(CAST(:rows AS jsonb)) r) n
JOIN kafka_topic t ON t.topic_id = n.topic_id AND t.cluster_id = :cluster_id
WHERE NOT EXISTS (
  SELECT FROM kafka_partition o
  WHERE (o.topic_id, o.partition) = (n.topic_id, n.partition) AND ROW(o.*) = ROW(n.*))
ORDER BY 1, 2
ON CONFLICT (topic_id, partition) DO UPDATE SET
  leader_epoch = excluded.leader_epoch,
  log_start_offset = excluded.log_start_offset,
  latest_epochs = excluded.latest_epochs
WHERE excluded.leader_epoch >= k.leader_epoch
RETURNING topic_id, partition, log_start_offset,
  (SELECT log_start_offset
   FROM kafka_partition o
   WHERE (o.topic_id, o.partition) = (k.topic_id, k.partition)) AS before
""")
_RAISE_STARTS: Final = text("""
WITH raised AS (
  SELECT k.topic_id, k.partition, (r ->> 3)::bigint AS log_start_offset,
    k.log_start_offset AS before
  FROM jsonb_array_elements(CAST(:rows AS jsonb)) r
  JOIN kafka_partition k
    ON (k.topic_id, k.partition, k.leader_epoch) = ((r ->> 0)::uuid, (r ->> 1)::int, (r ->> 2)::int)
  JOIN kafka_topic t ON t.topic_id = k.topic_id AND t.cluster_id = :cluster_id
  WHERE k.log_start_offset < (r ->> 3)::bigint
  ORDER BY 1, 2
  FOR UPDATE OF k)
UPDATE kafka_partition k
SET log_start_offset = raised.log_start_offset
FROM raised
WHERE (k.topic_id, k.partition) = (raised.topic_id, raised.partition)
RETURNING raised.*
""")
# In a fixed order, so that concurrent claims do not deadlock.
_CLAIM: Final = text("""
INSERT INTO kafka_topic (topic_id, cluster_id)
SELECT id, :cluster_id
FROM unnest(CAST(:topic_ids AS uuid[])) id
ORDER BY id
ON CONFLICT DO NOTHING
""")
_OTHER_OWNERS: Final = text("""
SELECT topic_id, cluster_id
FROM kafka_topic
WHERE topic_id = ANY(CAST(:topic_ids AS uuid[])) AND cluster_id <> :cluster_id
""")
# A locked segment is being deleted, or recorded by another broker.
_RECORD_EMPTY_INDEXES: Final = text(f"""
WITH recorded AS (
  UPDATE remote_log_segment
  SET txn_index_empty = true
  WHERE segment_id IN (
    SELECT segment_id
    FROM remote_log_segment s
    JOIN kafka_topic t USING (topic_id)
    WHERE segment_id = ANY(CAST(:segment_ids AS uuid[]))
      AND t.cluster_id = :cluster_id
      AND NOT txn_index_empty
      AND state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d}
    FOR UPDATE OF s SKIP LOCKED)
  RETURNING topic_id, partition, segment_id, leader_epochs)
UPDATE remote_log_segment_epoch e
SET txn_index_empty = true
FROM recorded r
WHERE (e.topic_id, e.partition, e.segment_id) = (r.topic_id, r.partition, r.segment_id)
  AND e.leader_epoch = ANY(r.leader_epochs)
""")


class _ReportRow(NamedTuple):
    """A broker's report. `other_owners` maps the ids of its topics that another cluster owns to
    that cluster.
    """

    cluster_id: str
    broker_id: int
    report: bytes
    age_ms: int
    other_owners: Mapping[str, str] | None


_REPORTS: Final = Query(
    _ReportRow,
    text("""
    SELECT cluster_id, broker_id, report,
      greatest(0, 1000 * extract(epoch FROM now() - reported_at))::bigint AS age_ms,
      (SELECT jsonb_object_agg(topic_id, t.cluster_id)
       FROM kafka_topic t
       WHERE topic_id = ANY(b.topic_ids) AND t.cluster_id <> b.cluster_id) AS other_owners
    FROM kafka_broker b
    WHERE (cluster_id, broker_id) > (:cluster_id, :broker_id)
    ORDER BY cluster_id, broker_id LIMIT 16
    """),
)


class _TopicRow(NamedTuple):
    topic_id: uuid.UUID
    topic: str
    cluster_id: str
    is_restored: bool


_TOPICS: Final = Query(
    _TopicRow,
    text("""
    SELECT DISTINCT ON (topic_id) topic_id, topic, coalesce(cluster_id, '') AS cluster_id,
      restored_from IS NOT NULL AS is_restored
    FROM remote_log_partition p
    LEFT JOIN kafka_topic USING (topic_id)
    WHERE topic_id > :after
      AND :name IN (topic, '')
      AND delete_state IS NULL
      AND NOT EXISTS (SELECT FROM topic t WHERE t.topic_id = p.topic_id)
      AND NOT EXISTS (SELECT FROM deleted_topic d WHERE d.topic_id = p.topic_id)
      AND EXISTS (
        SELECT FROM remote_log_segment s WHERE s.topic_id = p.topic_id AND s.partition = p.partition)
    ORDER BY topic_id LIMIT 1000
    """),
)
_COUNT_PAGE: Final = 20_000


class _Counts(NamedTuple):
    """A number of finished segments, and how many of them are another plugin's or unchecked."""

    segments: int
    other_plugin: int
    unchecked: int


class _CountsRow(NamedTuple):
    """The counts of a page, and the partition and version of its last segment."""

    last: tuple[int, int] | None
    counts: _Counts


_COUNTS: Final = Query(
    _CountsRow,
    text(f"""
    WITH page AS MATERIALIZED (
      SELECT partition, version, {LAST_REASON} AS reason
      FROM remote_log_segment s
      WHERE topic_id = :topic_id
        AND (partition, version) > (:partition, :version)
        AND state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d}
      ORDER BY partition, version LIMIT {_COUNT_PAGE})
    SELECT max(ARRAY[partition, version]) AS last, count(*) AS segments,
      count(*) FILTER (WHERE reason = '{ANOTHER_PLUGIN}') AS other_plugin,
      count(*) FILTER (WHERE reason = '{IMPORTED_UNCHECKED}') AS unchecked
    FROM page
    """),
)
_FORGET_BROKERS: Final = text("""
DELETE FROM kafka_broker
WHERE cluster_id = :cluster_id AND broker_id = coalesce(CAST(:broker_id AS int), broker_id)
RETURNING broker_id
""")
# No broker would claim a restored topic again.
_RELEASE_TOPICS: Final = text("""
WITH partitions AS (
  DELETE FROM kafka_partition
  WHERE topic_id IN (SELECT topic_id FROM kafka_topic WHERE cluster_id = :cluster_id))
DELETE FROM kafka_topic
WHERE cluster_id = :cluster_id AND restored_from IS NULL
""")


class SqlKafkaClusters:
    """Implements `KafkaClusters`."""

    def __init__(self, database: Database, fates: Fates | None = None) -> None:
        self._database = database
        self._fates = fates

    async def report(
        self,
        cluster_id: str,
        broker_id: int,
        topic_ids: Sequence[KafkaUuid],
        report: bytes,
        led: Sequence[LedPartition] = (),
        *,
        final_starts: Sequence[FinalLogStart] = (),
        rested_ms: int = 0,
        previous_revision: int = 0,
        has_authorizer: bool | None = None,
    ) -> int:
        """Replaces a broker's report, records its partitions' log starts, and returns the new revision.

        Returns 0, and changes nothing, if `previous_revision` is given and is not the stored one.

        Args:
            led: The partitions that the broker leads. Those of another cluster or a later leader
                are ignored.
            final_starts: The last log starts of partitions that the broker has stopped leading.
            rested_ms: The time from the answer to the previous report until the broker began to
                measure this one.
        """
        revision = secrets.randbits(62) + 1  # Never 0, which stands for no revision.
        values = {
            "cluster_id": cluster_id,
            "broker_id": broker_id,
            "topic_ids": list(map(to_uuid, topic_ids)),
            "report": report,
            "rested_ms": rested_ms,
            "revision": revision,
            "previous_revision": previous_revision,
            "has_authorizer": has_authorizer,
        }
        unique_led = {
            (partition.topic_id, partition.partition): partition for partition in led
        }.values()
        # One statement stores the led partitions, and another raises the final log starts. Each
        # takes its rows as JSON arrays, in which the first field, the topic id, is in hex.
        partition_updates = [
            (statement, json.dumps([(to_uuid(row.topic_id).hex, *row[1:]) for row in given]))
            for statement, given in ((_KEEP_LED, unique_led), (_RAISE_STARTS, final_starts))
            if given
        ]

        async def work(connection: AsyncConnection) -> int:
            # Read the topics of the previous report before this report replaces it.
            previous_topic_ids = set(
                await connection.scalars(_NAMED_BEFORE, values) if partition_updates else ()
            )
            if not previous_revision:
                await connection.execute(_REPORT, values)
            elif not (await connection.execute(_REPORT_CHANGED, values)).rowcount:
                return 0
            for statement, given in partition_updates:
                changed = await connection.execute(
                    statement, {"cluster_id": cluster_id, "rows": given}
                )
                old_starts = {
                    (row.topic_id, row.partition): row.before
                    for row in changed
                    if row.log_start_offset != (row.before or 0)
                }
                if old_starts and self._fates:
                    await _record_moved_starts(
                        connection, self._fates, old_starts, previous_topic_ids
                    )
            return revision

        return await self._database.write(work)

    async def report_unchanged(
        self, cluster_id: str, broker_id: int, revision: int, *, rested_ms: int
    ) -> bool:
        values = {
            "cluster_id": cluster_id,
            "broker_id": broker_id,
            "previous_revision": revision,
            "rested_ms": rested_ms,
        }
        return await self._database.execute(_REPORT_UNCHANGED, values) > 0

    async def revisions(self, within_ms: int) -> object:
        return await self._database.rows(_REVISIONS, {"within_ms": within_ms})

    async def claim(self, cluster_id: str, topic_ids: Sequence[KafkaUuid]) -> dict[str, str]:
        values = {"cluster_id": cluster_id, "topic_ids": list(map(to_uuid, topic_ids))}

        async def work(connection: AsyncConnection) -> dict[str, str]:
            await connection.execute(_CLAIM, values)
            rows = await connection.execute(_OTHER_OWNERS, values)
            return {str(from_uuid(row.topic_id)): row.cluster_id for row in rows}

        return await self._database.write(work)

    async def record_empty_indexes(self, cluster_id: str, segment_ids: Sequence[KafkaUuid]) -> None:
        values = {"cluster_id": cluster_id, "segment_ids": list(map(to_uuid, segment_ids))}
        await self._database.execute(_RECORD_EMPTY_INDEXES, values)

    async def reports(self) -> AsyncIterator[StoredReport]:
        """Yields every broker's last report, with the other clusters that own any of its topics."""
        cluster_id, broker_id = "", -1
        while rows := await self._database.fetch(
            _REPORTS, {"cluster_id": cluster_id, "broker_id": broker_id}
        ):
            for row in rows:
                owners = (row.other_owners or {}).items()
                owners_by_topic = {
                    str(from_uuid(uuid.UUID(topic_id))): owner for topic_id, owner in owners
                }
                yield StoredReport(row.report, row.age_ms, owners_by_topic)
            cluster_id, broker_id = rows[-1].cluster_id, rows[-1].broker_id

    async def topics(self, name: str, *, with_counts: bool) -> AsyncIterator[list[KafkaTopic]]:
        """Yields pages of the topics that have segments and are not those of broker nodes.

        An empty `name` selects all. Without `with_counts`, the numbers of segments are 0.
        """
        after = uuid.UUID(int=0)
        while rows := await self._database.fetch(_TOPICS, {"name": name, "after": after}):
            topics = []
            for row in rows:
                counts = await self._counts(row.topic_id) if with_counts else _Counts(0, 0, 0)
                topics.append(
                    KafkaTopic(
                        topic_id=str(from_uuid(row.topic_id)),
                        name=row.topic,
                        cluster_id=row.cluster_id,
                        segments=counts.segments,
                        other_plugin_segments=counts.other_plugin,
                        unchecked_segments=counts.unchecked,
                        is_restored=row.is_restored,
                    )
                )
            yield topics
            after = rows[-1].topic_id

    async def forget(self, cluster_id: str, broker_id: int | None) -> tuple[list[int], int]:
        """Removes one broker's report or, if `broker_id` is None, all of a cluster's reports and claims.

        Returns the ids of the removed brokers, and the number of topics whose claim was released.
        """
        values = {"cluster_id": cluster_id, "broker_id": broker_id}

        async def work(connection: AsyncConnection) -> tuple[list[int], int]:
            brokers = sorted(await connection.scalars(_FORGET_BROKERS, values))
            if broker_id is not None:
                return brokers, 0
            return brokers, (await connection.execute(_RELEASE_TOPICS, values)).rowcount

        return await self._database.write(work)

    async def _counts(self, topic_id: uuid.UUID) -> _Counts:
        """Counts a topic's finished segments, and how many are another plugin's or were imported unchecked.

        It reads in pages, so that no statement reads all of a large topic.
        """
        totals, partition, version = _Counts(0, 0, 0), -1, 0
        while True:
            [row] = await self._database.fetch(
                _COUNTS, {"topic_id": topic_id, "partition": partition, "version": version}
            )
            totals = _Counts(
                totals.segments + row.counts.segments,
                totals.other_plugin + row.counts.other_plugin,
                totals.unchecked + row.counts.unchecked,
            )
            if row.last is None or row.counts.segments < _COUNT_PAGE:
                return totals
            partition, version = row.last


async def _record_moved_starts(
    connection: AsyncConnection,
    fates: Fates,
    old_starts: Mapping[tuple[uuid.UUID, int], int | None],
    previous_topic_ids: Container[uuid.UUID],
) -> None:
    """Records how long the records stay in the trash that a report shows to be deleted.

    Args:
        old_starts: The previous log start of each partition whose start has moved, by topic id and
            partition. It is None if the partition has not been reported before.
        previous_topic_ids: The tiered topics in the broker's previous report.
    """
    # The deletions that a partition made before its tiering began get no grace period.
    newly_tiered = [
        (topic_id, partition)
        for (topic_id, partition), old_start in old_starts.items()
        if old_start is None or topic_id not in previous_topic_ids
    ]
    if newly_tiered:
        await fates.kafka_tiering_begins(connection, newly_tiered)
    await fates.log_starts_moved(connection, old_starts)
