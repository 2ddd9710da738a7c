"""Answers a read replica's questions about its source, from the source's PostgreSQL database.

One database may serve a cluster of broker nodes and several clusters of Apache Kafka.
"""

import uuid
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from aquifer_core.cluster_metadata.access import ResourceType
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.links import ENFORCED_ACLS_FEATURE
from aquifer_core.cluster_metadata.read_replica import (
    SourceChanges,
    SourceRange,
    SourceTopic,
    SourceTopics,
)
from aquifer_core.config.linked import LINKED
from aquifer_core.config.protection import PROTECTED
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE
from aquifer_core.errors import InvalidConfigurationError, UnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.escaping import shortened
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, to_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.read_replica.changes import changes_since
from aquifer_metadata.adapters.postgres.read_replica.guards import source_of
from aquifer_metadata.adapters.postgres.recovery.state import check_not_recovering
from aquifer_metadata.adapters.postgres.remote_log.ownership import STATE_IN_USE
from aquifer_metadata.domain.read_replica.ports import RecentReport
from aquifer_metadata.domain.read_replica.ranges import TieredEpoch, served_range

_SHOWN_CLUSTERS: Final = 10


class _ClusterRow(NamedTuple):
    """The cluster of broker nodes, which is unused beside Apache Kafka, or one of Apache Kafka."""

    cluster_id: str
    is_kafka: bool
    is_used: bool


_CLUSTERS: Final = Query(
    _ClusterRow,
    text("""
    SELECT cluster_id, false AS is_kafka,
      EXISTS (SELECT FROM broker) OR EXISTS (SELECT FROM topic) AS is_used
    FROM cluster
    UNION SELECT cluster_id, true, true FROM kafka_broker ORDER BY 1
    """),
)
_NEWEST_EPOCH: Final = (
    "(SELECT coalesce(max(leader_epoch), 0) FROM remote_log_epoch e WHERE e.topic_id = t.topic_id)"
)
# Stateless brokers leave no row when they stop. Null means that no broker has said.
_NODES_PROTECT: Final = f"""
(SELECT EXISTS (SELECT FROM acl WHERE resource_type = {ResourceType.TOPIC:d})
   OR coalesce(
     (SELECT bool_or('{ENFORCED_ACLS_FEATURE}' = ANY (features)) FROM broker),
     removed_broker_enforced_acls)
 FROM cluster)
"""
_NODE_TOPICS: Final = Query(
    SourceTopic,
    text(f"""
    SELECT topic_id, name,
      (SELECT max(partition) + 1 FROM topic_partition p WHERE p.topic_id = t.topic_id) AS partitions,
      {_NEWEST_EPOCH} AS leader_epoch,
      {_NODES_PROTECT}
        OR coalesce(
          configs ->> '{PROTECTED}' <> 'false', CASE WHEN NOT configs ? '{LINKED}' THEN false END)
        AS is_protected
    FROM topic t
    WHERE lower(trim(configs ->> '{REMOTE_STORAGE_ENABLE}')) = 'true'
    ORDER BY name
    """),
)
# The last report of a stopped broker counts, unless a later report has another topic of that name.
# A topic that was restored from the trash counts once it has all its segments, and yields its name
# to any that Kafka has.
KAFKA_TOPICS: Final = Query(
    SourceTopic,
    text(f"""
    SELECT DISTINCT ON (name) topic_id, name, partitions, {_NEWEST_EPOCH} AS leader_epoch,
      (SELECT bool_or(has_authorizer) FROM kafka_broker WHERE cluster_id = :cluster_id) AS is_protected
    FROM (
        SELECT unnest(topic_ids) AS topic_id, max(reported_at) AS reported_at
        FROM kafka_broker
        WHERE cluster_id = :cluster_id
        GROUP BY 1
        UNION ALL
        SELECT topic_id, '-infinity'
        FROM kafka_topic k
        WHERE cluster_id = :cluster_id
          AND restored_from IS NOT NULL
          AND EXISTS (SELECT FROM remote_log_segment s WHERE s.topic_id = k.topic_id)
          AND NOT EXISTS (SELECT FROM trash_request WHERE unserved_id = k.topic_id)) t,
      LATERAL (
        SELECT min(topic) AS name, max(partition) + 1 AS partitions
        FROM (
          (SELECT topic, partition
           FROM kafka_partition p
           WHERE p.topic_id = t.topic_id
           ORDER BY partition DESC LIMIT 1)
          UNION ALL
          (SELECT topic, partition
           FROM remote_log_partition p
           WHERE p.topic_id = t.topic_id
           ORDER BY partition DESC LIMIT 1)) last) named
    WHERE name IS NOT NULL
    ORDER BY name, reported_at DESC, topic_id
    """),
)
_OWN: Final = "(x.topic_id, x.partition) = (w.topic_id, w.partition)"
_OF_EPOCH: Final = f"{_OWN} AND x.leader_epoch = h.leader_epoch AND x.referenced"
# A hole between the segments of a restored topic may be filled later, unless its restore has ended and has accepted it.
_NOT_RESTORED: Final = f"""
SELECT json_agg(json_build_array(
  w.partition, reached, start_offset,
  EXISTS (
    SELECT FROM offset_gap x
    WHERE {_OWN} AND accepted AND x.start_offset <= reached AND s.start_offset <= x.end_offset)))
FROM (
  SELECT start_offset,
    1 + max(end_offset)
      OVER (ORDER BY start_offset ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS reached
  FROM remote_log_segment x
  WHERE {_OWN}) s
WHERE reached < s.start_offset
"""


class _RangeRow(NamedTuple):
    """What the database knows of a partition's offsets.

    Attributes:
        latest_epochs: The leader epochs that Apache Kafka has reported, each with its first offset.
        resumed_at: The same for the epochs in which a broker node's log resumed after a loss.
        leader_epoch: None if no broker has reported the partition.
        tiered: The fields of a `TieredEpoch` for each of the newest epochs with segments.
        gaps: The fields of each `Gap`.
    """

    start_offset: int
    latest_epochs: Sequence[tuple[int, int]] | None
    resumed_at: Sequence[tuple[int, int]] | None
    leader_epoch: int | None
    is_restored: bool
    tiered: Sequence[Sequence[Any]] | None
    gaps: Sequence[Sequence[Any]] | None


# The first segment shows an expiry sooner than Kafka's report does. A gap before it is a loss,
# which leaves the log start alone.
_RANGES: Final = Query(
    _RangeRow,
    text(f"""
    SELECT
      greatest(
        0, r.earliest_log_offset, l.log_start_offset, k.log_start_offset,
        least(
          (SELECT min(start_offset)
           FROM remote_log_segment x
           WHERE {_OWN} AND state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d}),
          (SELECT min(start_offset) FROM offset_gap x WHERE {_OWN}))) AS start_offset,
      k.latest_epochs, p.resumed_at,
      coalesce(p.leader_epoch, k.leader_epoch) AS leader_epoch,
      t.restored_from IS NOT NULL AS is_restored,
      (SELECT json_agg(
         json_build_array(
           h.leader_epoch, h.highest_offset,
           (SELECT min(start_offset) FROM remote_log_segment_epoch x WHERE {_OF_EPOCH}),
           (SELECT max_timestamp_ms
            FROM remote_log_segment
            WHERE segment_id = (
              SELECT segment_id
              FROM remote_log_segment_epoch x
              WHERE {_OF_EPOCH}
              ORDER BY start_offset DESC LIMIT 1)))
         ORDER BY h.leader_epoch DESC)
       FROM (SELECT * FROM remote_log_epoch x WHERE {_OWN} ORDER BY leader_epoch DESC LIMIT 16) h
      ) AS tiered,
      CASE
        WHEN t.restored_from IS NOT NULL THEN ({_NOT_RESTORED})
        ELSE (
          SELECT json_agg(json_build_array(partition, start_offset, end_offset, accepted))
          FROM offset_gap x
          WHERE {_OWN})
      END AS gaps
    FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]))
      WITH ORDINALITY w (topic_id, partition, position)
    LEFT JOIN remote_log_partition r USING (topic_id, partition)
    LEFT JOIN coordinated_log l USING (topic_id, partition)
    LEFT JOIN kafka_partition k USING (topic_id, partition)
    LEFT JOIN topic_partition p USING (topic_id, partition)
    LEFT JOIN kafka_topic t USING (topic_id)
    ORDER BY position
    """),
)


class _ReportRow(NamedTuple):
    report: bytes
    topic_ids: Sequence[uuid.UUID]
    age_ms: int


# A replaced leader may not know that it is, so its report counts as no newer than that of any possible successor.
# A broker that has been silent for 20 s is taken for dead, because it would otherwise hold back every reset.
_RECENT_REPORTS: Final = Query(
    _ReportRow,
    text("""
    SELECT report, owned.topic_ids,
      ceil(1000 * extract(epoch FROM now() - least(
        measured_at,
        (SELECT min(peer.measured_at)
         FROM kafka_broker peer
         WHERE peer.cluster_id = b.cluster_id
           AND peer.reported_at > now() - interval '20 s'
           AND peer.topic_ids && owned.topic_ids))))::bigint AS age_ms
    FROM kafka_broker b,
      (SELECT cluster_id, array_agg(topic_id) AS topic_ids
       FROM kafka_topic
       WHERE topic_id = ANY(CAST(:topic_ids AS uuid[]))
       GROUP BY 1) owned
    WHERE b.cluster_id = owned.cluster_id
      AND reported_at > now() - CAST(:within_ms AS bigint) * interval '1 ms'
      AND measured_at <= now()
      AND b.topic_ids && owned.topic_ids
    """),
)


class SqlReadReplicaSource:
    """Implements `ReadReplicaSource`."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def topics(self, cluster_id: str) -> SourceTopics:
        """Returns the tiered topics of a cluster. An empty `cluster_id` selects the only cluster in use."""

        async def work(connection: AsyncConnection) -> SourceTopics:
            await check_not_recovering(connection)
            if real_source := await source_of(connection):
                raise InvalidConfigurationError(
                    f"this is the metadata service of a read replica; name that of its source, cluster {real_source}"
                )
            cluster = _select_cluster(cluster_id, await _CLUSTERS.rows(connection))
            if not cluster.is_kafka and await connection.scalar(STATE_IN_USE):
                raise InvalidConfigurationError(
                    "a read replica needs its source's segment metadata in PostgreSQL, but the source uses the"
                    " metadata topic; move it with `aquifer metadata import --bootstrap-server HOST:PORT`"
                )
            query = KAFKA_TOPICS if cluster.is_kafka else _NODE_TOPICS
            topics = await query.rows(connection, {"cluster_id": cluster.cluster_id})
            return SourceTopics(cluster.cluster_id, cluster.is_kafka, tuple(topics))

        return await self._database.read(work)

    async def ranges(self, partitions: Sequence[tuple[KafkaUuid, int]]) -> list[SourceRange]:
        async def work(connection: AsyncConnection) -> list[SourceRange]:
            await check_not_recovering(connection)
            return await load_ranges(connection, partitions)

        return await self._database.read(work)

    async def changes(self, cursor: int) -> SourceChanges:
        async def work(connection: AsyncConnection) -> SourceChanges:
            await check_not_recovering(connection)
            return await changes_since(connection, cursor)

        return await self._database.read(work)

    async def recent_reports(
        self, topic_ids: Sequence[KafkaUuid], within_ms: int
    ) -> list[RecentReport]:
        """Returns the reports of the last `within_ms` from Apache Kafka brokers that have one of the topics."""
        values = {"topic_ids": list(map(to_uuid, topic_ids)), "within_ms": within_ms}
        return [
            RecentReport(row.report, row.age_ms, list(map(from_uuid, row.topic_ids)))
            for row in await self._database.fetch(_RECENT_REPORTS, values)
        ]


async def load_ranges(
    connection: AsyncConnection, partitions: Sequence[tuple[KafkaUuid, int]]
) -> list[SourceRange]:
    """Returns the tiered offsets of partitions, which are given as topic id and number."""
    values = {
        "topic_ids": [to_uuid(topic_id) for topic_id, _ in partitions],
        "partitions": [number for _, number in partitions],
    }
    return list(map(_range, await _RANGES.rows(connection, values)))


def _select_cluster(cluster_id: str, clusters: Sequence[_ClusterRow]) -> _ClusterRow:
    """Returns the cluster with this id, or the only cluster in use if the id is empty.

    Raises:
        UnavailableError: No cluster uses the metadata service yet.
        InvalidConfigurationError: The id is unknown, or it does not single out one cluster.
    """
    used = [cluster for cluster in clusters if cluster.is_used]
    matches = (
        [cluster for cluster in clusters if cluster.cluster_id == cluster_id]
        if cluster_id
        else used
    )
    if len(matches) == 1:
        return matches[0]
    if not used:
        raise UnavailableError("no cluster uses the source's metadata service yet")
    problem = (
        f"the source's metadata service does not know a cluster {shortened(cluster_id)!r}"
        if cluster_id and not matches
        else "several clusters use the source's metadata service"
    )
    known = ", ".join(
        f"{cluster.cluster_id} ({'Apache Kafka' if cluster.is_kafka else 'broker nodes'})"
        for cluster in used[:_SHOWN_CLUSTERS]
    )
    raise InvalidConfigurationError(f"{problem}; name one of {known}")


def _range(row: _RangeRow) -> SourceRange:
    """Returns the offsets and leader epochs that a read replica may serve of the row's partition."""
    # This maps leader epochs to their start offsets. Apache Kafka reports its leader's lineage. For
    # a broker node, the row has only the epochs in which the log resumed after a loss.
    leader_epochs = dict(row.latest_epochs or row.resumed_at or ())
    served = served_range(
        list(map(TieredEpoch._make, row.tiered or ())),
        gaps=list(map(Gap._make, row.gaps or ())),
        start_offset=row.start_offset,
        leader_epochs=leader_epochs,
        is_lineage=bool(row.latest_epochs),
    )
    later_epochs = [
        (epoch, start) for epoch, start in leader_epochs.items() if epoch > served.last_epoch
    ]
    return served._replace(
        gaps=tuple(sorted(map(Gap._make, row.gaps or ()))),
        # The range is reliable only if a broker has reported the partition, or its topic was
        # restored from the trash. Segments alone show neither the log start, nor which records an
        # election has discarded.
        is_known=row.leader_epoch is not None or row.is_restored,
        leader_epoch=-1 if row.leader_epoch is None else row.leader_epoch,
        later_epochs=tuple(sorted(later_epochs)),
    )
