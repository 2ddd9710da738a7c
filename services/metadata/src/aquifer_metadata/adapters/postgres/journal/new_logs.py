"""Starts the logs of new partitions. A coordinator never starts one itself, so a lost log cannot begin again at offset 0."""

import uuid
from collections.abc import Sequence
from typing import Final

from aquifer_core.journal.logs import ONLY_SHARD
from aquifer_core.journal.rounds import Head
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.tables import journal_shard

_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_START: Final = text(f"""
INSERT INTO coordinated_log (topic_id, partition, shard, log_start_offset, released_offset, released_epoch, end_offset)
SELECT topic_id, partition, {ONLY_SHARD}, start_offset, next_offset,
  CASE WHEN next_offset > start_offset THEN last.epoch ELSE -1 END, next_offset
FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[])) k (topic_id, partition)
LEFT JOIN remote_log_partition p USING (topic_id, partition)
LEFT JOIN LATERAL (
  SELECT end_offset, min(start_offset) OVER () AS first_offset, (
    SELECT max(epoch) FROM unnest(leader_epochs, leader_epoch_offsets) e (epoch, first) WHERE first <= end_offset) AS epoch
  FROM remote_log_segment s WHERE s.topic_id = k.topic_id AND s.partition = k.partition AND state = {_FINISHED}
  ORDER BY epoch DESC, end_offset DESC LIMIT 1) last ON true,
LATERAL (
  SELECT greatest(0, earliest_log_offset, first_offset) AS start_offset,
    greatest(0, earliest_log_offset, last.end_offset + 1) AS next_offset) offsets
ON CONFLICT DO NOTHING
""")


async def start_shard(connection: AsyncConnection) -> None:
    """Creates the shard that coordinators claim, unless it exists."""
    shard = insert(journal_shard).values(shard=ONLY_SHARD, head_hash=Head().hash)
    await connection.execute(shard.on_conflict_do_nothing())


async def start_logs(
    connection: AsyncConnection, partitions: Sequence[tuple[uuid.UUID, int]]
) -> None:
    """Starts the logs of coordinated partitions, given as topic id and number. Call it in the transaction that creates them.

    A log that exists stays as it is. A new one continues after the partition's remote segments and deleted records.
    """
    if not partitions:
        return
    await start_shard(connection)
    topic_ids, numbers = map(list, zip(*partitions, strict=True))
    await connection.execute(_START, {"topic_ids": topic_ids, "partitions": numbers})
