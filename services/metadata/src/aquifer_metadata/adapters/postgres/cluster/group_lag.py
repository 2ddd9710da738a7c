"""Sums the lag of groups in PostgreSQL, so that no row per group and partition leaves it.

A call reads only its broker's partitions and their positions, by index, so one call from every broker costs the same in total for any number of brokers.
OFFSET 0 keeps each subquery a probe for one partition; as a join, it could become a scan of the table.
"""

from typing import Final

from aquifer_core.cluster_metadata.lag import EndOffsets, GroupLag, LagKind, LagSummary
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, to_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database

_PARTITION_LAGS: Final = {
    # The position is the one that OffsetFetch returns: see `without_lost_records`.
    LagKind.CONSUMER: """
SELECT group_id, led.topic_id, end_offset - CASE WHEN resumed_at = '[]' OR leader_epoch < 0 THEN "offset"
  ELSE least("offset", (SELECT min(CAST(resumed ->> 1 AS bigint)) FROM jsonb_array_elements(resumed_at) resumed
    WHERE CAST(resumed ->> 0 AS int) > leader_epoch)) END AS lag
FROM led, LATERAL (SELECT * FROM group_offset WHERE topic = led.topic AND partition = led.partition OFFSET 0) group_offset
WHERE "offset" >= 0 AND coalesce(group_offset.topic_id, led.topic_id) = led.topic_id
""",
    # As in DescribeShareGroupOffsets. A range is a `DeliveryRange`.
    LagKind.SHARE: """
SELECT group_id, led.topic_id, end_offset - start_offset - (
  SELECT coalesce(sum(CAST(span ->> 1 AS bigint) - CAST(span ->> 0 AS bigint) + 1), 0)
  FROM jsonb_array_elements(ranges) span WHERE CAST(span ->> 3 AS boolean)) AS lag
FROM led, LATERAL (SELECT * FROM share_state WHERE topic_id = led.topic_id AND partition = led.partition OFFSET 0) share_state
WHERE start_offset >= 0
""",
}
# With outdated statistics, or a plan kept from when a table was small, each probe may scan the table.
# Compiling the statement would take longer than running it.
_PLANNER: Final = text("""
SELECT set_config('enable_seqscan', 'off', true), set_config('plan_cache_mode', 'force_custom_plan', true),
  set_config('jit', 'off', true)
""")
_QUERIES: Final = {
    kind: text(f"""
WITH led AS MATERIALIZED (
  SELECT ends.*, (SELECT name FROM topic WHERE topic_id = ends.topic_id) AS topic, resumed_at
  FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:end_offsets AS bigint[]))
    ends (topic_id, partition, end_offset),
  LATERAL (SELECT leader, resumed_at FROM topic_partition WHERE topic_id = ends.topic_id AND partition = ends.partition OFFSET 0) p
  WHERE leader = :broker_id
), summed AS (
  SELECT group_id, topic_id, sum(greatest(lag, 0)) AS lag FROM ({lags}) lags GROUP BY group_id, topic_id
)
SELECT group_id, topic_id, lag, count(*) OVER () AS total_count, sum(lag) OVER () AS total_lag
FROM summed ORDER BY lag DESC, group_id, topic_id LIMIT :limit
""").columns(group_id=ClientText)
    for kind, lags in _PARTITION_LAGS.items()
}


class SqlGroupLagStore:
    """Implements `GroupLagStore`."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def summarize(
        self, kind: LagKind, broker_id: int, ends: EndOffsets, limit: int
    ) -> LagSummary:
        values = {
            "topic_ids": [to_uuid(topic_id) for topic_id, offsets in ends.items() for _ in offsets],
            "partitions": [number for offsets in ends.values() for number in offsets],
            "end_offsets": [offset for offsets in ends.values() for offset in offsets.values()],
            "broker_id": broker_id,
            "limit": limit,
        }

        async def work(connection: AsyncConnection) -> LagSummary:
            await connection.execute(_PLANNER)
            rows = (await connection.execute(_QUERIES[kind], values)).all()
            largest = tuple(
                GroupLag(row.group_id, from_uuid(row.topic_id), int(row.lag)) for row in rows
            )
            if not rows or rows[0].total_count == len(rows):
                return LagSummary(largest=largest)
            other_lag = int(rows[0].total_lag) - sum(entry.lag for entry in largest)
            return LagSummary(largest=largest, other_lag=other_lag)

        return await self._database.snapshot(work)
