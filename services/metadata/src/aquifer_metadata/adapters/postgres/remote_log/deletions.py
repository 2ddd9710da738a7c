"""Marks remote partitions for deletion, and lists the deletions that are due.

A partition's deletion is first *marked*, which can still be undone, then *started*, and then
*finished*.
"""

import uuid
from collections.abc import AsyncIterator, Collection
from typing import Any, NamedTuple

from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemotePartitionDeleteMetadata
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED

_MARKED = int(RemotePartitionDeleteState.DELETE_PARTITION_MARKED)
_STARTED = int(RemotePartitionDeleteState.DELETE_PARTITION_STARTED)
_FINISHED = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)

_NO_BROKER = -1
_ANY_TIME_MS = 2**63 - 1
FIRST_PAGE: dict[str, Any] = {
    "after_topic_id": uuid.UUID(int=0),
    "after_partition": -1,
    "marked_until_ms": _ANY_TIME_MS,
}


class _DeletionRow(NamedTuple):
    topic_id: uuid.UUID
    partition: int
    topic: str
    delete_state: int
    event_timestamp_ms: int
    broker_id: int


# The condition is that of the index. Deletions recorded before migration 0002 have neither time nor broker.
# A topic that still exists needs no wait, because its segments go to the store's trash.
# Stored by 0.4.0: a deleted topic without a row in `deleted_topic`, which only the age of its mark protects.
UNFINISHED = Query(
    _DeletionRow,
    text(f"""
    SELECT topic_id, partition, topic, delete_state, coalesce(delete_event_timestamp_ms, 0) AS event_timestamp_ms,
      coalesce(delete_broker_id, {_NO_BROKER}) AS broker_id
    FROM remote_log_partition p
    WHERE (delete_state = {_MARKED} OR delete_state = {_STARTED})
      AND (topic_id, partition) > (:after_topic_id, :after_partition)
      AND (delete_state = {_STARTED} OR EXISTS (SELECT FROM {HOSTED} t WHERE t.topic_id = p.topic_id)
        OR coalesce(delete_event_timestamp_ms, 0) <= :marked_until_ms
          AND NOT EXISTS (SELECT FROM deleted_topic d WHERE d.topic_id = p.topic_id))
    ORDER BY topic_id, partition LIMIT :page_size
    """),
)

# Same lock order as `fence_older_leaders`. Rows inserted concurrently are covered too.
_MARK_TOPIC = text(f"""
WITH known AS (
  SELECT partition FROM remote_log_partition WHERE topic_id = :topic_id
  UNION
  SELECT partition FROM topic_partition WHERE topic_id = :topic_id AND :tiered
  UNION
  SELECT generate_series(0, CAST(:partitions AS int) - 1)),
marked AS (
  INSERT INTO remote_log_partition AS p (topic_id, partition, topic, highest_leader_epoch, version, delete_state,
    delete_event_timestamp_ms, delete_broker_id)
  SELECT :topic_id, partition, :topic, -1, 1, {_MARKED}, :now_ms, {_NO_BROKER} FROM known ORDER BY partition
  ON CONFLICT (topic_id, partition) DO UPDATE
  SET version = p.version + 1, delete_state = excluded.delete_state,
    delete_event_timestamp_ms = excluded.delete_event_timestamp_ms, delete_broker_id = excluded.delete_broker_id
  WHERE p.delete_state IS NULL
  RETURNING p.topic_id, p.partition, p.version)
INSERT INTO remote_log_segment_event (topic_id, partition, version, timestamp_ms, broker_id, event_timestamp_ms, reason,
  trace_id, delete_state)
SELECT topic_id, partition, version, :now_ms, {_NO_BROKER}, :now_ms, :reason, :trace_id, {_MARKED} FROM marked
RETURNING partition
""")
_DATE_AGAIN = text(f"""
UPDATE remote_log_partition SET delete_event_timestamp_ms = greatest(delete_event_timestamp_ms, :now_ms)
WHERE topic_id = ANY (CAST(:topic_ids AS uuid[])) AND delete_state = {_FINISHED}
""")


class RemoteLogDeletions:
    """Finds the deletions that have not finished."""

    def __init__(
        self, database: Database, clock: Clock, *, page_size: int, undelete_grace_ms: int = 0
    ) -> None:
        self._database = database
        self._clock = clock
        self._page_size = page_size
        self._undelete_grace_ms = undelete_grace_ms

    async def unfinished(self) -> AsyncIterator[RemotePartitionDeleteMetadata]:
        """Yields the deletions that are due or have started, reading one page at a time.

        The partitions of a deleted topic are omitted while it can be restored.
        """
        parameters = FIRST_PAGE | {"page_size": self._page_size}
        if self._undelete_grace_ms:
            parameters["marked_until_ms"] = self._clock.now_ms() - self._undelete_grace_ms
        while True:
            page = await self._database.fetch(UNFINISHED, parameters)
            for row in page:
                yield _deletion(row)
            if len(page) < self._page_size:
                return
            last = page[-1]
            parameters |= {"after_topic_id": last.topic_id, "after_partition": last.partition}


async def mark_topic(
    connection: AsyncConnection,
    topic_id: uuid.UUID,
    topic: str,
    *,
    tiered: bool,
    now_ms: int,
    trace_id: str,
    reason: str = "topic deleted",
    partitions: int = 0,
) -> int:
    """Marks a topic's remote partitions for deletion; after the commit they accept no new copies.

    Args:
        connection: The transaction that disables tiering or deletes the topic. It must not have
            removed the topic's partitions yet.
        tiered: Whether the topic is tiered. If so, its partitions without known segments are marked
            too, because a first copy may be in flight.
        trace_id: Recorded in the segment history.
        reason: Recorded in the segment history.
        partitions: A number of partitions. The partitions below this number are marked even if the
            database has no rows for them.

    Returns:
        The number of partitions that were not marked before.
    """
    values = {
        "topic_id": topic_id,
        "topic": topic,
        "tiered": tiered,
        "partitions": partitions,
        "now_ms": now_ms,
        "trace_id": trace_id,
        "reason": reason,
    }
    return len((await connection.execute(_MARK_TOPIC, values)).all())


async def date_finished_deletions(
    connection: AsyncConnection, topic_ids: Collection[uuid.UUID], *, now_ms: int
) -> None:
    """Sets the time of these topics' finished partition deletions to `now_ms`, unless it is later.

    Call it when the topics are deleted, after `mark_topic`, which locks the rows.

    A topic's remote partitions may have been deleted long before the topic, when its tiering was
    disabled. Their time must still be that of the topic's deletion: it decides when the topic is
    forgotten, and a rebuild adopts any log that was written after it.
    """
    if topic_ids:
        await connection.execute(_DATE_AGAIN, {"topic_ids": list(topic_ids), "now_ms": now_ms})


def _deletion(row: _DeletionRow) -> RemotePartitionDeleteMetadata:
    return RemotePartitionDeleteMetadata(
        topic_id_partition=TopicIdPartition(
            KafkaUuid(row.topic_id.bytes), row.topic, row.partition
        ),
        state=RemotePartitionDeleteState(row.delete_state),
        event_timestamp_ms=row.event_timestamp_ms,
        broker_id=row.broker_id,
    )
