"""`KeptStartStore` on PostgreSQL."""

import json
import uuid
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Final

from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import Row, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key
from aquifer_metadata.domain.kept_start import KeptStart, Step
from aquifer_metadata.domain.trash import DeletedSegment, KeptRecords, TrashPolicy, keep_ms

_PAGE: Final = 500
_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_DELETING: Final = int(RemoteLogSegmentState.DELETE_SEGMENT_STARTED)
# A deletion stays unfinished, and its segment outside the store's trash, for as long as the store is down.
_IS_MOVING: Final = f"(state = {_DELETING} AND broker_id <> {REPLACED_BROKER_ID})"
_IS_IN_PLACE: Final = f"(state = {_FINISHED} OR {_IS_MOVING})"
_OWN: Final = "(x.topic_id, x.partition) = (p.topic_id, p.partition)"


def uncompacted_for_ms(configs: str, segments: str) -> str:
    """Returns SQL for `DeletedSegment.uncompacted_for_ms`, given SQL for a topic's configs and a condition on the segments `x`."""
    return f"""CASE WHEN {configs} ->> 'cleanup.policy' LIKE '%compact%' THEN (
    SELECT greatest(0, {DATABASE_NOW_MS} - min(created_at_ms)) FROM remote_log_segment x
    WHERE {segments} AND coalesce((rewrite ->> 'compacted_below')::bigint, 0) <= end_offset) ELSE 0 END"""


# Apache Kafka records its log starts in its reports.
_COLUMNS: Final = f"""p.topic_id, p.partition, p.topic, t.configs, k.start_offset, k.steps, {DATABASE_NOW_MS} AS now_ms,
  (SELECT trash_by_default FROM cluster), greatest(0, p.earliest_log_offset, a.log_start_offset) AS log_start_offset"""
_TABLES: Final = f"""remote_log_partition p LEFT JOIN kept_start k USING (topic_id, partition)
LEFT JOIN kafka_partition a USING (topic_id, partition) LEFT JOIN {HOSTED} t USING (topic_id)"""
_IS_NAMED: Final = "(topic_id, partition) = (:topic_id, :partition)"
_LOCK: Final = text(f"SELECT FROM remote_log_partition WHERE {_IS_NAMED} FOR UPDATE")
_READ: Final = text(f"SELECT {_COLUMNS} FROM {_TABLES} WHERE {_IS_NAMED}")
_SAVE: Final = text("""
INSERT INTO kept_start (topic_id, partition, start_offset, steps) VALUES (:topic_id, :partition, :offset, CAST(:steps AS jsonb))
ON CONFLICT (topic_id, partition) DO UPDATE SET start_offset = excluded.start_offset, steps = excluded.steps
""")
_LIST: Final = text(f"""
SELECT p.*, (
    SELECT greatest(start_offset, (rewrite ->> 'deleted_below')::bigint) FROM remote_log_segment x
    WHERE {_OWN} AND {_IS_IN_PLACE} ORDER BY start_offset LIMIT 1) AS stored_offset,
  (SELECT min(start_offset) FROM remote_log_segment x
    WHERE {_OWN} AND {_IS_MOVING} AND x.start_offset < p.log_start_offset) AS deleting_offset,
  (SELECT coalesce(max(highest_offset) + 1, 0) FROM remote_log_epoch x WHERE {_OWN}) AS tiered_offset,
  (SELECT coalesce(sum(segment_size_bytes * least(1, (p.log_start_offset - x.start_offset) / (end_offset - x.start_offset + 1.0))), 0)::bigint
    FROM remote_log_segment x WHERE {_OWN} AND state = {_FINISHED} AND x.start_offset < p.log_start_offset) AS size_bytes,
  {uncompacted_for_ms("p.configs", f"{_OWN} AND state = {_FINISHED}")} AS uncompacted_for_ms
FROM (
  SELECT {_COLUMNS} FROM {_TABLES}
  WHERE (topic_id, partition) > (:topic_id, :partition) AND p.delete_state IS NULL
    AND (p.topic = :name OR :name = '' AND greatest(p.earliest_log_offset, a.log_start_offset) > 0)
  ORDER BY topic_id, partition LIMIT {_PAGE}) p
ORDER BY topic_id, partition
""")


def kept_start_of(offset: int | None, steps: Sequence[Sequence[Any]] | None) -> KeptStart:
    """Converts the columns of `kept_start`, which are null if a partition has no row."""
    return KeptStart(offset or 0, [Step(*step) for step in steps or ()])


class SqlKeptStarts:
    """Implements `KeptStartStore`. A grace period begins by the later of this clock and the database's, and ends by the earlier."""

    def __init__(self, database: Database, policy: TrashPolicy, clock: Clock) -> None:
        self._database = database
        self._policy = policy
        self._clock = clock

    async def log_start_moved(
        self, connection: AsyncConnection, partition: TopicIdPartition, before: int | None
    ) -> None:
        """Records a change of the log start. Call it in the transaction that has made it, and holds the partition's row."""
        if self._policy.grace_ms != 0:
            await self._update(connection, partition, before, 0)

    async def kept_start(self, partition: TopicIdPartition, log_start_offset: int) -> int:
        offset = await self._raise(partition, 0)
        return log_start_offset if offset is None else min(offset, log_start_offset)

    async def raise_to(self, offsets: Mapping[TopicIdPartition, int]) -> None:
        for partition, offset in offsets.items():
            await self._raise(partition, offset)

    async def kept_records(self, name: str) -> AsyncIterator[Sequence[KeptRecords]]:
        values = {"name": name, "topic_id": uuid.UUID(int=0), "partition": -1}
        while rows := await self._database.rows(_LIST, values):
            listed = map(self._records, rows)
            if page := [records for records in listed if name or _are_in_place(records)]:
                yield page
            if len(rows) < _PAGE:
                return
            values |= {"topic_id": rows[-1].topic_id, "partition": rows[-1].partition}

    async def _raise(self, partition: TopicIdPartition, offset: int) -> int | None:
        async def work(connection: AsyncConnection) -> int | None:
            await connection.execute(_LOCK, partition_key(partition).values)
            return await self._update(connection, partition, None, offset)

        return await self._database.write(work)

    async def _update(
        self,
        connection: AsyncConnection,
        partition: TopicIdPartition,
        before: int | None,
        offset: int,
    ) -> int | None:
        """Records any rise of the log start, and raises the kept start to an offset. Returns the kept start, or None if the topic has no trash."""
        key = partition_key(partition).values
        if (row := (await connection.execute(_READ, key)).one_or_none()) is None:
            return 0
        stored = kept_start_of(row.start_offset, row.steps)
        kept = stored
        if max(before or 0, kept.offset) > row.log_start_offset:
            kept = kept.after_fall(row.log_start_offset)
        grace_ms = self._grace_ms(row)
        kept = self._current(kept, row, before, grace_ms).raised_to(
            min(offset, row.log_start_offset)
        )
        if kept != stored and (grace_ms or row.steps is not None):
            await connection.execute(
                _SAVE, key | {"offset": kept.offset, "steps": json.dumps(kept.steps)}
            )
        return kept.offset if grace_ms or kept.steps else None

    def _grace_ms(self, row: Row[Any], owed_ms: int = 0) -> int:
        rules = self._policy.rules(by_default=bool(row.trash_by_default))
        return rules.grace_ms_of(row.topic, row.configs or {}, owed_ms)

    def _current(
        self, kept: KeptStart, row: Row[Any], before: int | None, grace_ms: int
    ) -> KeptStart:
        earlier_ms, later_ms = sorted((self._clock.now_ms(), row.now_ms))
        if not grace_ms:
            is_owed = self._grace_ms(row, kept.owed_ms(earlier_ms)) > 0
            return kept.at(earlier_ms) if is_owed else kept.raised_to(row.log_start_offset)
        return kept.at(earlier_ms).after_rise(before, row.log_start_offset, later_ms, grace_ms)

    def _records(self, row: Row[Any]) -> KeptRecords:
        grace_ms = self._grace_ms(row)
        kept = self._current(kept_start_of(row.start_offset, row.steps), row, None, grace_ms)
        steps = kept.steps or [Step(None, 0, row.now_ms, row.now_ms, row.now_ms + grace_ms)]
        grace_ms = self._grace_ms(row, owed_ms := kept.owed_ms(row.now_ms))
        segment = DeletedSegment(
            owed_ms=owed_ms,
            topic=row.topic,
            configs=row.configs,
            uncompacted_for_ms=row.uncompacted_for_ms,
        )
        most_ms = keep_ms(segment, self._policy.rules(by_default=bool(row.trash_by_default)))
        return KeptRecords(
            partition=TopicIdPartition(from_uuid(row.topic_id), row.topic, row.partition),
            kept_start_offset=kept.offset,
            log_start_offset=row.log_start_offset,
            # Compaction may end the grace period early.
            owed_offset=kept.owed_offset(row.now_ms) if most_ms == grace_ms else None,
            stored_offset=row.stored_offset,
            tiered_offset=row.tiered_offset,
            size_bytes=row.size_bytes,
            first_deleted_ms=steps[0].first_ms,
            last_deleted_ms=steps[-1].last_ms,
            kept_until_ms=grace_ms and min(steps[0].until_ms, row.now_ms + most_ms),
            deleting_offset=row.deleting_offset,
        )


def _are_in_place(records: KeptRecords) -> bool:
    first = records.tiered_offset if records.stored_offset is None else records.stored_offset
    is_moving = records.deleting_offset is not None
    return is_moving or max(first, records.kept_start_offset) < records.log_start_offset
