"""Starts the deletion of the partitions that had no running leader when Apache Kafka deleted their topic.

Only a partition's leader deletes its segments. But Kafka deletes a topic as a whole and never uses its id again, so what the leader of
one partition has recorded proves that the others are unwanted too. Storage services then finish these deletions as stalled ones.
"""

from typing import Final

import structlog
from aquifer_core.bounds.services import DELETED_SEGMENTS
from aquifer_core.capabilities._bulk_deletion import DeletionStep
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.origins import ANOTHER_PLUGIN
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.remote_log.kafka_clusters import LAST_REASON
from aquifer_metadata.adapters.postgres.remote_log.writes import RemoteLogWrites
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED
from aquifer_metadata.domain.trash import KAFKA_TOPIC_DELETED

logger = structlog.get_logger(__name__)

_WAIT_MS: Final = 600_000
"""The time that leaders get to delete their own partitions."""
_DELETING: Final = RemoteLogSegmentState.DELETE_SEGMENT_STARTED
# A cluster that is restored from a backup can have a deleted topic again. So the cluster must be reporting, none of its brokers may
# name the topic, and no copy may be newer than the deletion.
_PARTITIONS: Final = text(f"""
WITH unreported AS MATERIALIZED (
  SELECT topic_id FROM kafka_topic k
  WHERE NOT {DELETION_SUSPENDED} AND restored_from IS NULL
    AND cluster_id IN (SELECT cluster_id FROM kafka_broker WHERE reported_at > now() - interval '1 minute')
    AND NOT EXISTS (SELECT FROM topic t WHERE t.topic_id = k.topic_id)
    AND NOT EXISTS (SELECT FROM deleted_topic d WHERE d.topic_id = k.topic_id)
  EXCEPT SELECT unnest(topic_ids) FROM kafka_broker),
with_segments AS MATERIALIZED (
  SELECT topic_id FROM unreported u, LATERAL (
    SELECT FROM remote_log_segment s WHERE s.topic_id = u.topic_id AND state <> {_DELETING:d} LIMIT 1) kept),
deleted AS MATERIALIZED (
  SELECT p.topic_id, max(proof.timestamp_ms) AS deleted_ms FROM with_segments JOIN remote_log_partition p USING (topic_id), LATERAL (
    SELECT segment_id FROM remote_log_segment_event e
    WHERE e.topic_id = p.topic_id AND e.partition = p.partition AND segment_id IS NOT NULL ORDER BY version DESC LIMIT 1) latest
  JOIN remote_log_segment_event proof USING (segment_id)
  WHERE proof.reason = '{KAFKA_TOPIC_DELETED}' GROUP BY 1)
SELECT topic_id, topic, partition FROM deleted d JOIN remote_log_partition p USING (topic_id)
WHERE deleted_ms <= :before_ms AND delete_state IS NULL
  AND NOT EXISTS (SELECT FROM remote_log_segment s WHERE s.topic_id = d.topic_id AND created_at_ms > deleted_ms)
""")
# A storage service cannot delete another plugin's objects, so those segments are left to the operator.
_NEWEST: Final = text(f"""
SELECT segment_id FROM remote_log_segment s
WHERE topic_id = :topic_id AND partition = :partition AND state <> {_DELETING:d} AND {LAST_REASON} <> '{ANOTHER_PLUGIN}'
ORDER BY start_offset DESC LIMIT {DELETED_SEGMENTS.most}
""")


class LeaderlessDeletions:
    """Marks the segments that a deleted topic has left. Safe on several replicas at once."""

    def __init__(self, database: Database, writes: RemoteLogWrites, clock: Clock) -> None:
        self._database = database
        self._writes = writes
        self._clock = clock

    async def start(self) -> int:
        """Starts the deletions that are due, and returns the number of segments."""
        now_ms, count = self._clock.now_ms(), 0
        step = DeletionStep(state=_DELETING, reason=KAFKA_TOPIC_DELETED, event_timestamp_ms=now_ms)
        due = await self._database.rows(_PARTITIONS, {"before_ms": now_ms - _WAIT_MS})
        for topic_id, topic, partition in due:
            tip = TopicIdPartition(from_uuid(topic_id), topic, partition)
            key = {"topic_id": topic_id, "partition": partition}
            while rows := await self._database.rows(_NEWEST, key):
                ids = [from_uuid(row.segment_id) for row in rows]
                if not await self._writes.record_deletions(tip, ids, step):
                    break
                count += len(ids)
        if count:
            topics = sorted({row.topic for row in due})
            logger.info("leaderless_partitions_deleted", segments=count, examples=topics[:10])
        return count
