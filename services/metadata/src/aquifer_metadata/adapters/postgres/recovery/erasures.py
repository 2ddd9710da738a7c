"""Carries the erasure of deleted topics through a recovery.

The deletion of a topic's remote partitions is first *marked*, then *started*, then *finished*. From
its start it cannot be undone, and is called an *erasure*.

A marked deletion can be undone without a trace in the bucket, so the cluster manifest lists only
erasures. An export first starts the deletions that are due, as a manager could at any moment. A
finished erasure stays listed until the topic is forgotten, because WAL files and a replica of the
bucket may still have the topic's records.
"""

import json
import uuid
from collections.abc import Container, Sequence
from typing import Final

from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG, TopicState
from aquifer_core.state import RemotePartitionDeleteState
from pydantic import BaseModel
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED

_MARKED: Final = int(RemotePartitionDeleteState.DELETE_PARTITION_MARKED)
_STARTED: Final = int(RemotePartitionDeleteState.DELETE_PARTITION_STARTED)
_IS_GONE: Final = " AND ".join(
    f"NOT EXISTS (SELECT FROM {table} WHERE topic_id = p.topic_id)"
    for table in ("topic", "deleted_topic", "kafka_topic")
)
ERASED: Final = f"""
SELECT topic_id, min(topic) AS name,
  array_agg(partition ORDER BY partition) AS partitions,
  max(greatest(
    0, delete_event_timestamp_ms,
    (SELECT max(event_timestamp_ms)
     FROM remote_log_segment s
     WHERE (s.topic_id, s.partition) = (p.topic_id, p.partition)))) AS given_up_ms
FROM remote_log_partition p
WHERE delete_state IS NOT NULL AND {_IS_GONE} AND {{condition}}
GROUP BY topic_id
HAVING max(delete_state) > {_MARKED}
ORDER BY topic_id
"""
DUE: Final = f"""
SELECT topic_id, partition FROM remote_log_partition p
WHERE delete_state = {_MARKED} AND {_IS_GONE} AND NOT {DELETION_SUSPENDED}
  AND (delete_event_timestamp_ms = 0 OR NOT :has_grace)
  AND NOT EXISTS (SELECT FROM topic WHERE configs ->> '{STATE_CONFIG}' <> '{TopicState.RETIRED.value}')
"""
"""Selects the marked partitions that nothing protects. While a metadata topic is in use, deletions start there."""
_RECORD_STARTS: Final = f"""
INSERT INTO remote_log_segment_event (
  topic_id, partition, version, timestamp_ms, broker_id, event_timestamp_ms, reason, trace_id,
  delete_state)
SELECT topic_id, partition, version, {DATABASE_NOW_MS}, delete_broker_id, delete_event_timestamp_ms,
  'topic deleted', '', delete_state
FROM started
RETURNING topic_id
"""
_START: Final = text(f"""
WITH started AS (
  UPDATE remote_log_partition
  SET version = version + 1,
    delete_state = {_STARTED},
    delete_event_timestamp_ms = {DATABASE_NOW_MS}
  WHERE (topic_id, partition) IN ({DUE} ORDER BY 1, 2 FOR UPDATE OF p)
  RETURNING *)
{_RECORD_STARTS}
""")
_RESUME: Final = text(f"""
WITH started AS (
  INSERT INTO remote_log_partition AS r (
    topic_id, partition, topic, highest_leader_epoch, version, delete_state,
    delete_event_timestamp_ms, delete_broker_id)
  SELECT topic_id, unnest(partitions), name, -1, 1, {_STARTED}, given_up_ms, -1
  FROM jsonb_to_recordset(CAST(:erased AS jsonb)) p (
    topic_id uuid, name text, partitions int[], given_up_ms bigint)
  WHERE {_IS_GONE}
    AND NOT EXISTS (
      SELECT FROM remote_log_partition x
      JOIN remote_log_segment s USING (topic_id, partition)
      WHERE x.topic_id = p.topic_id
        AND x.delete_state IS NULL
        AND s.event_timestamp_ms > given_up_ms)
  ORDER BY 1, 2
  ON CONFLICT (topic_id, partition) DO UPDATE SET
    version = r.version + 1,
    delete_state = {_STARTED},
    delete_event_timestamp_ms = excluded.delete_event_timestamp_ms,
    delete_broker_id = -1
  WHERE coalesce(r.delete_state, {_MARKED}) <= {_STARTED}
  RETURNING *)
{_RECORD_STARTS}
""")


class ErasedTopic(BaseModel):
    """A topic whose deletion cannot be undone. All its segments were copied by `given_up_ms`."""

    topic_id: uuid.UUID
    name: str
    partitions: list[int]
    given_up_ms: int


async def start_erasures(connection: AsyncConnection, *, has_grace: bool) -> None:
    """Starts the deletions that are due. `has_grace` says that a configured grace period protects recent marks."""
    await connection.execute(_START, {"has_grace": has_grace})


async def resume_erasures(
    connection: AsyncConnection, erased: Sequence[ErasedTopic], *, spared: Container[uuid.UUID]
) -> set[uuid.UUID]:
    """Restarts the deletion of the `erased` topics, and returns the ids of the restarted topics.

    Call it once segments and topics are restored. Idempotent.

    The caller lists in `spared` the topics that must not be deleted. A topic is also skipped if one
    of its segments was copied after the erasure (`given_up_ms`), because such a segment shows that
    the topic's id has been used again.
    """
    rows = json.dumps(
        [topic.model_dump(mode="json") for topic in erased if topic.topic_id not in spared]
    )
    return set(await connection.scalars(_RESUME, {"erased": rows}))


async def erased_topic_ids(connection: AsyncConnection) -> Sequence[uuid.UUID]:
    """Returns the topics whose deletion cannot be undone."""
    return (await connection.scalars(text(ERASED.format(condition="true")))).all()
