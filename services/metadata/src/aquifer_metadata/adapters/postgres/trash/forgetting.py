"""*Forgets* deleted topics: deletes their last rows, which also removes their ids from the cluster manifest.

Until then, those rows refuse late copies, and keep a rebuild from adopting what is left of a topic.
The rows are deleted once the topic's history has expired and nothing is left of it: no segment, no
entry in the trash, no log in the journal, and no WAL file or mirror object of that time. A broker's
disk can return at any time, so the cluster keeps the time of the last forgotten deletion; see
`select_topics`.
"""

import uuid
from collections.abc import Collection
from typing import Final

import structlog
from aquifer_core.ports import Clock
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import delete, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres import tables
from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import has_id_of
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.recovery.positions import unconfirmed_epochs
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED

logger = structlog.get_logger(__name__)

_FINISHED: Final = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)
_PARTITIONS_AT_ONCE: Final = 1_000
_KAFKA_TOPICS_AT_ONCE: Final = 100
_MARGIN_MS: Final = 3_600_000
"""Covers the clock of the manager that dated a deletion, and brokers that had not heard of it."""

# WAL epochs are times. Files and mirror objects are deleted by epoch, so any topic's chunk keeps
# the batches of a deleted one.
_CLEAN_BEFORE: Final = text(f"""
SELECT least(least(:now_ms, {DATABASE_NOW_MS}) - :kept_ms, least((SELECT min(floor) FROM journal_shard),
  (SELECT min(first_wal_epoch) FROM coordinated_chunk), (SELECT min(epoch) FROM wal_file)) - {_MARGIN_MS})
""")
_KEPT_BY: Final = (
    *("topic", "deleted_topic", "remote_log_segment"),
    *("coordinated_log", "coordinated_chunk", "wal_pin"),
)
# What a rebuild has excluded, or an interrupted restore has stored, may be in the bucket without a row.
_HAS_REMAINS: Final = " OR ".join(
    (
        *(f"EXISTS (SELECT FROM {table} WHERE topic_id = x.topic_id)" for table in _KEPT_BY),
        "x.topic_id IN (SELECT unnest(excluded_topic_ids) FROM cluster_recovery)",
        "x.topic_id IN (SELECT unnest(topic_ids) FROM kafka_broker)",
        DELETION_SUSPENDED,
    )
)
_IS_NAMED: Final = "x.topic_id = ANY (CAST(:topic_ids AS uuid[]))"
# Deletions that were recorded before migration 0002 have no time.
_DELETED: Final = f"""
SELECT topic_id FROM remote_log_partition x
WHERE delete_state = {_FINISHED} AND (delete_event_timestamp_ms < :before_ms OR delete_event_timestamp_ms IS NULL)
  AND NOT ({_HAS_REMAINS} OR EXISTS (
    SELECT FROM remote_log_partition WHERE topic_id = x.topic_id
      AND (delete_state IS DISTINCT FROM {_FINISHED} OR delete_event_timestamp_ms >= :before_ms)))
"""
_SOME_DELETED: Final = text(f"{_DELETED} LIMIT {_PARTITIONS_AT_ONCE}")
_STILL_DELETED: Final = text(f"{_DELETED} AND {_IS_NAMED}")
# Apache Kafka records no deletion. Its topic is gone if every broker of its cluster reports, and none names it.
_ABSENT: Final = f"""
SELECT topic_id
FROM kafka_topic x
WHERE restored_from IS NULL
  AND cluster_id IN (
    SELECT cluster_id
    FROM kafka_broker
    GROUP BY 1
    HAVING min(reported_at) > now() - interval '5 minutes')
  AND NOT (
    {_HAS_REMAINS}
    OR EXISTS (
      SELECT FROM remote_log_segment_event
      WHERE topic_id = x.topic_id AND timestamp_ms >= :before_ms))
"""
_SOME_ABSENT: Final = text(f"{_ABSENT} ORDER BY topic_id LIMIT 10000")
_STILL_ABSENT: Final = text(f"{_ABSENT} AND {_IS_NAMED}")
_REMEMBER_TIME: Final = text(f"""
UPDATE cluster SET forgotten_ms = greatest(forgotten_ms, (
  SELECT max(delete_event_timestamp_ms) FROM remote_log_partition x WHERE {_IS_NAMED} AND delete_state = {_FINISHED}))
""")
# A watcher that has missed these changes gets a snapshot.
_PRUNE_CHANGES: Final = text("""
DELETE FROM cluster_change WHERE version <= (
  SELECT max(version) FROM cluster_change WHERE deleted_topic_ids && CAST(:topic_ids AS uuid[]))
""")
_LAST_ROWS: Final = (
    *(tables.remote_log_partition, tables.remote_log_epoch, tables.remote_log_segment_event),
    *(tables.offset_gap, tables.partition_bounds, tables.conversion_report, tables.task_pause),
    *(tables.kafka_topic, tables.kafka_partition, tables.kept_start, tables.trashed_end),
)


class TopicForgetting:
    """Forgets deleted topics. Safe on several replicas at once."""

    def __init__(
        self, database: Database, signal: ChangeSignal, clock: Clock, *, kept_ms: int
    ) -> None:
        """A topic is remembered for at least `kept_ms` after its last segment was deleted."""
        self._database = database
        self._signal = signal
        self._clock = clock
        self._kept_ms = kept_ms
        # The topics of Apache Kafka that the previous call found in no broker's report.
        self._absent_last_time: set[uuid.UUID] = set()

    async def forget(self) -> int:
        """Forgets the topics that are due, and returns their number.

        Call it after pruning the history, so that few of their events are left to delete.

        A topic of broker nodes is due once its deletion is old enough and nothing is left of it.
        Apache Kafka records no deletions, so a Kafka topic counts as deleted if it is *absent*: no
        broker's report names it. The topic must be absent at two successive calls, because a broker
        that is starting names no topics.
        """
        if (before_ms := await self._database.snapshot(self._clean_before_ms)) is None:
            return 0
        total, values = 0, {"before_ms": before_ms}
        while rows := await self._database.rows(_SOME_DELETED, values):
            total += await self._forget({row.topic_id for row in rows}, before_ms)
        absent = {row.topic_id for row in await self._database.rows(_SOME_ABSENT, values)}
        # Forget the topics that were also absent last time. The others wait for the next call.
        absent_twice, self._absent_last_time = (
            sorted(absent & self._absent_last_time),
            absent - self._absent_last_time,
        )
        for start in range(0, len(absent_twice), _KAFKA_TOPICS_AT_ONCE):
            total += await self._forget(
                absent_twice[start : start + _KAFKA_TOPICS_AT_ONCE], before_ms
            )
        if total:
            logger.info("deleted_topics_forgotten", topics=total, before_ms=before_ms)
        return total

    async def _clean_before_ms(self, connection: AsyncConnection) -> int | None:
        """Returns the time before which a topic must have been deleted to be forgotten.

        Such a topic has been remembered for `kept_ms`, and no WAL file or mirror object can still
        have its records. Returns None while an unconfirmed rebuild keeps all those objects.
        """
        if await unconfirmed_epochs(connection):
            return None
        values = {"now_ms": self._clock.now_ms(), "kept_ms": self._kept_ms}
        return int(await connection.scalar(_CLEAN_BEFORE, values))

    async def _forget(self, candidates: Collection[uuid.UUID], before_ms: int) -> int:
        """Deletes the last rows of the `candidates` that are still due, and returns their number.

        The topics are checked again under the cluster's lock, which keeps them from being created
        or restored meanwhile.
        """

        async def work(connection: AsyncConnection) -> int:
            changes = await change_log.begin(connection)
            values = {"topic_ids": list(candidates), "before_ms": before_ms}
            gone = {
                topic_id
                for query in (_STILL_DELETED, _STILL_ABSENT)
                for topic_id in await connection.scalars(query, values)
            }
            # Raise the cluster's `forgotten_ms` to the time of these deletions, and prune the
            # cluster's change log up to the last entry that names one of the topics.
            for statement in (_REMEMBER_TIME, _PRUNE_CHANGES):
                await connection.execute(statement, {"topic_ids": list(gone)})
            for table in _LAST_ROWS:
                await connection.execute(delete(table).where(has_id_of(table.c.topic_id, gone)))
            await changes.finish(force=bool(gone))
            return len(gone)

        count = await self._database.write_contended(work)
        self._signal.changed(CLUSTER)
        return count
