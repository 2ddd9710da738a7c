"""Starts the journal logs of new coordinated partitions, and creates the shards that they need.

A coordinator never starts a log itself, so a lost log cannot begin again at offset 0.
"""

import uuid
from collections.abc import Sequence
from typing import Final

from aquifer_core.journal.generations import generation_of, start_of
from aquifer_core.journal.rounds import Head
from aquifer_core.journal.shards import FIRST_SHARD
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import func, select, text
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.tables import cluster, journal_shard

_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_KEYS: Final = (
    "unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[])) k (topic_id, partition)"
)
_START: Final = text(f"""
INSERT INTO coordinated_log (
  topic_id, partition, shard, log_start_offset, released_offset, released_epoch, end_offset)
SELECT topic_id, partition, coalesce(k.wanted, chosen.shard, {FIRST_SHARD}),
  start_offset, next_offset,
  CASE WHEN next_offset > start_offset THEN last.epoch ELSE -1 END,
  next_offset
FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:shards AS int[]))
  k (topic_id, partition, wanted)
LEFT JOIN topic_partition chosen USING (topic_id, partition)
LEFT JOIN remote_log_partition p USING (topic_id, partition)
LEFT JOIN LATERAL (
    SELECT end_offset, min(start_offset) OVER () AS first_offset,
      (SELECT max(epoch)
       FROM unnest(leader_epochs, leader_epoch_offsets) e (epoch, first)
       WHERE first <= end_offset) AS epoch
    FROM remote_log_segment s
    WHERE s.topic_id = k.topic_id AND s.partition = k.partition AND state = {_FINISHED}
    ORDER BY epoch DESC, end_offset DESC LIMIT 1) last ON true,
  LATERAL (
    SELECT greatest(0, earliest_log_offset, first_offset) AS start_offset,
      greatest(0, earliest_log_offset, last.end_offset + 1) AS next_offset) offsets
ON CONFLICT DO NOTHING
""")
_SHOW_SHARDS: Final = text(f"""
WITH logs AS (SELECT topic_id, partition, shard FROM {_KEYS} JOIN coordinated_log USING (topic_id, partition)),
shown AS (
  UPDATE topic_partition p SET shard = logs.shard FROM logs
  WHERE (p.topic_id, p.partition) = (logs.topic_id, logs.partition) AND p.shard <> logs.shard)
SELECT max(shard) FROM logs
""")


async def start_shards(connection: AsyncConnection, last: int = FIRST_SHARD) -> None:
    """Creates the shards up to the number `last`, unless they exist. Call it under the cluster's lock.

    An added shard starts in the journal's present generation. It gets the cluster's WAL floor, so
    that it refuses the WAL files that may already be deleted (rule J8 of
    docs/internals/coordinator.md).
    """
    insert_shard = insert(journal_shard).values(head_hash=Head().hash).on_conflict_do_nothing()
    await connection.execute(insert_shard.values(shard=FIRST_SHARD))
    if last == FIRST_SHARD:
        return
    newest = select(func.max(journal_shard.c.shard), func.max(journal_shard.c.head_sequence))
    highest_shard, newest_sequence = (await connection.execute(newest)).one()
    generation_start = start_of(generation_of(newest_sequence)).sequence
    floor = select(cluster.c.wal_floor).scalar_subquery()
    for number in range(highest_shard + 1, last + 1):
        await connection.execute(
            insert_shard.values(
                shard=number,
                head_sequence=generation_start,
                checkpoint_sequence=generation_start,
                floor=floor,
            )
        )


async def start_logs(
    connection: AsyncConnection,
    partitions: Sequence[tuple[uuid.UUID, int]],
    shards: Sequence[int] = (),
) -> None:
    """Starts the logs of coordinated partitions, given as topic id and number.

    Call it in the transaction that creates the partitions.

    A new log continues after the partition's remote segments and deleted records. The log of
    `partitions[i]` goes to `shards[i]`, or by default to the shard in the partition's row. If a log
    exists already, it stays as it is, and the partition's row gets the log's shard. Missing shards
    are created.
    """
    if not partitions:
        return
    await connection.execute(_START, _columns(partitions) | {"shards": list(shards)})
    highest_shard = await show_shards(connection, partitions)
    await start_shards(connection, highest_shard)


async def show_shards(
    connection: AsyncConnection, partitions: Sequence[tuple[uuid.UUID, int]]
) -> int:
    """Copies the shard of each partition's log to its row in `topic_partition`. Returns the highest shard."""
    return await connection.scalar(_SHOW_SHARDS, _columns(partitions)) or FIRST_SHARD


def _columns(partitions: Sequence[tuple[uuid.UUID, int]]) -> dict[str, object]:
    topic_ids, numbers = map(list, zip(*partitions, strict=True))
    return {"topic_ids": topic_ids, "partitions": numbers}
