"""Purges the segments of deleted partitions in short transactions."""

from typing import Any

from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.sweeps import Sweeps
from aquifer_metadata.adapters.postgres.remote_log.rows import PartitionKey, partition_key

_FORGOTTEN = int(RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)
_GONE = int(RemoteLogSegmentState.DELETE_SEGMENT_FINISHED)

# Locks the partition only while it is still deleted, so a late call leaves a reopened one alone.
_HELD = f"""held AS MATERIALIZED (
  SELECT FROM remote_log_partition
  WHERE topic_id = :topic_id AND partition = :partition AND delete_state = {_FORGOTTEN} FOR UPDATE)"""

_FORGET_BATCH = text(f"""
WITH {_HELD},
batch AS (
  SELECT segment_id, leader_epochs
  FROM remote_log_segment
  WHERE EXISTS (SELECT FROM held) AND topic_id = :topic_id AND partition = :partition
  ORDER BY start_offset, segment_id LIMIT :batch_size
  FOR UPDATE),
epochs AS (
  DELETE FROM remote_log_segment_epoch e
  USING (SELECT segment_id, unnest(leader_epochs) AS epoch FROM batch) b
  WHERE e.topic_id = :topic_id
    AND e.partition = :partition
    AND e.leader_epoch = b.epoch
    AND e.segment_id = b.segment_id),
removed AS (
  DELETE FROM remote_log_segment s
  USING batch
  WHERE s.segment_id = batch.segment_id
  RETURNING s.segment_id, s.state, s.broker_id, s.event_timestamp_ms)
INSERT INTO remote_log_segment_event (
  topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state, broker_id,
  event_timestamp_ms, reason, trace_id)
SELECT :topic_id, :partition, 0, :now_ms, segment_id, state, {_GONE}, broker_id, event_timestamp_ms,
  'partition deleted', ''
FROM removed
RETURNING segment_id
""")

_FORGET_OFFSETS = text(f"""
WITH {_HELD}
DELETE FROM remote_log_epoch
WHERE topic_id = :topic_id AND partition = :partition AND EXISTS (SELECT FROM held)
""")

_LEFT_OVER_AT_ONCE = 100
_LEFT_OVER = f"""
SELECT p.topic_id, p.partition FROM remote_log_partition p
WHERE p.delete_state = {_FORGOTTEN} AND {{when}} AND EXISTS (
  SELECT FROM remote_log_segment s WHERE s.topic_id = p.topic_id AND s.partition = p.partition)
LIMIT {_LEFT_OVER_AT_ONCE}
"""
_ALL_LEFT_OVER = text(_LEFT_OVER.format(when="true"))
_RECENTLY_LEFT_OVER = text(_LEFT_OVER.format(when="delete_event_timestamp_ms >= :since_ms"))


class RemoteLogPurging:
    """Purges, or *forgets*, the segment rows of partitions whose deletion has finished.

    The history entries that it writes have version 0, so no watch shows them.
    """

    def __init__(self, database: Database, clock: Clock, *, batch_size: int) -> None:
        self._database = database
        self._clock = clock
        self._batch_size = batch_size
        self._sweeps = Sweeps(clock)

    async def forget(self, tip: TopicIdPartition) -> None:
        """Removes everything about a partition whose deletion has finished; idempotent."""
        await self._forget(partition_key(tip))

    async def forget_left_over(self) -> int:
        """Resumes some interrupted purges, and returns the number of partitions that it purged.

        Most calls look only at recent deletions, and an occasional one looks at all.
        """
        # `run.since_ms` says how far back this call looks. None stands for all deletions.
        run = self._sweeps.begin()
        query = _ALL_LEFT_OVER if run.since_ms is None else _RECENTLY_LEFT_OVER
        rows = await self._database.rows(query, run._asdict())
        keys = [PartitionKey(topic_id, partition) for topic_id, partition in rows]
        for key in keys:
            await self._forget(key)
        # After a full page, more may be left, so the next call must look as far back again.
        if len(keys) < _LEFT_OVER_AT_ONCE:
            self._sweeps.complete(run)
        return len(keys)

    async def _forget(self, key: PartitionKey) -> None:
        """Deletes a partition's segments, one batch per transaction, and then its highest offsets."""
        values: dict[str, Any] = key.values | {
            "batch_size": self._batch_size,
            "now_ms": self._clock.now_ms(),
        }

        async def batch(connection: AsyncConnection) -> bool:
            """Deletes one batch of segments, and returns whether it was the last."""
            if len((await connection.execute(_FORGET_BATCH, values)).all()) == self._batch_size:
                return False
            await connection.execute(_FORGET_OFFSETS, values)
            return True

        while not await self._database.write(batch):
            continue
