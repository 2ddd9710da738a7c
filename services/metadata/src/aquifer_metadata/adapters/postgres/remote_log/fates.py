"""Records the fate of deleted records in `kept_start`, whenever the database learns that a log start moves.

A start is *confirmed* once a leader, the journal or Apache Kafka has reported it. One that a broker has only declared may never come
about, so the stored kept start does not pass the confirmed one.
"""

import json
import uuid
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from aquifer_core.cluster_metadata.trash import REBUILT
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import Row, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.recovery.positions import REBUILD_WRITER
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED
from aquifer_metadata.domain.audit import DeclaredStart
from aquifer_metadata.domain.kept_start import KeptStart, Step
from aquifer_metadata.domain.trash import TrashPolicy

type Key = tuple[uuid.UUID, int]

_CONFIRMATION_MS: Final = 300_000
"""A declared start that is not confirmed within this time may have failed."""
_REPORTED: Final = "greatest(0, p.earliest_log_offset, a.log_start_offset, l.log_start_offset)"
CONFIRMED: Final = f"greatest(k.start_offset, {_REPORTED})"
_IS_UNRECORDED: Final = f"{CONFIRMED} > coalesce((k.steps -> -1 ->> 1)::bigint, k.start_offset, 0)"
# Stored by 0.6.0: no record of a deletion without a trash, which the history dates all the same.
FATE_COLUMNS: Final = f"""q.topic_id, q.partition, coalesce(p.topic, a.topic, t.name, k.topic) AS topic, t.configs, k.start_offset, k.steps,
  {_REPORTED} AS reported_offset, {CONFIRMED} AS confirmed_offset,
  p.earliest_log_offset, p.untiered_grace_ms, p.topic IS NOT NULL AND p.delete_state IS NULL AS is_tiered,
  {DATABASE_NOW_MS} AS now_ms, CASE WHEN {_IS_UNRECORDED} THEN (
    SELECT max(timestamp_ms) FROM remote_log_segment_event x
    WHERE (x.topic_id, x.partition, x.earliest_log_offset) = (q.topic_id, q.partition, {CONFIRMED})) END AS moved_ms"""
FATE_JOINS: Final = f"""LEFT JOIN remote_log_partition p USING (topic_id, partition) LEFT JOIN kept_start k USING (topic_id, partition)
LEFT JOIN kafka_partition a USING (topic_id, partition) LEFT JOIN coordinated_log l USING (topic_id, partition)
LEFT JOIN {HOSTED} t USING (topic_id)"""
"""With `FATE_COLUMNS`, gives the rows that `Fates` takes, for the partitions `q`."""
_GIVEN: Final = (
    "unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[])) q (topic_id, partition)"
)
_LOCKS: Final = [
    text(
        f"SELECT FROM {table} x JOIN {_GIVEN} USING (topic_id, partition) ORDER BY x.topic_id, x.partition FOR UPDATE OF x"
    )
    for table in ("remote_log_partition", "kept_start")
]
_READ: Final = text(f"SELECT {FATE_COLUMNS} FROM {_GIVEN} {FATE_JOINS}")
_SAVE: Final = text("""
INSERT INTO kept_start SELECT * FROM jsonb_populate_recordset(NULL::kept_start, CAST(:rows AS jsonb))
ON CONFLICT (topic_id, partition) DO UPDATE SET (start_offset, steps, topic) = (excluded.start_offset, excluded.steps, excluded.topic)
""")
_WITH_STEPS: Final = text(
    "SELECT topic_id, partition FROM kept_start WHERE topic_id = :topic_id AND steps <> '[]'"
)
_SAVE_GRACE: Final = text(
    "UPDATE remote_log_partition SET untiered_grace_ms = :grace_ms WHERE topic_id = :topic_id"
)
_UNRECORDED: Final = text(f"""
SELECT topic_id, partition FROM (SELECT topic_id, partition FROM remote_log_partition) q {FATE_JOINS}
WHERE {_IS_UNRECORDED} AND NOT {DELETION_SUSPENDED} LIMIT 500
""")
_OWN: Final = "(x.topic_id, x.partition) = (q.topic_id, q.partition)"
# An erasure or a restore waits until the segments have arrived in the trash, and then takes them out of it.
_IS_TAKEN: Final = "EXISTS (SELECT FROM trash_request r WHERE r.topic_id = q.topic_id AND r.updated_ms >= gone_ms) AS is_taken"
IS_FAILED_COPY: Final = f"e.from_state = {RemoteLogSegmentState.COPY_SEGMENT_STARTED:d} AND e.reason NOT LIKE '{REBUILT} %'"
"""Whether the event `e`, which starts a segment's deletion, gives up a copy. Such a segment skips the trash."""
_GONE_OFFSET: Final = f"""coalesce(max((gone_segment ->> 'end_offset')::bigint + 1) FILTER (WHERE gone_segment IS NOT NULL AND NOT EXISTS (
    SELECT FROM remote_log_segment_event e
    WHERE e.segment_id = x.segment_id AND e.to_state = {RemoteLogSegmentState.DELETE_SEGMENT_STARTED:d} AND {IS_FAILED_COPY})), 0)"""
# Partitions whose tiering is switched off. Once their segments are deleted, only the history says where those have ended.
_SWITCHED_OFF: Final = text(f"""
SELECT q.*, gone_ms, {_IS_TAKEN}, greatest(gone_offset, (SELECT max(highest_offset) + 1 FROM remote_log_epoch x WHERE {_OWN})) AS tiered_offset
FROM (SELECT topic_id, partition FROM {_GIVEN} JOIN remote_log_partition USING (topic_id, partition) WHERE delete_state IS NOT NULL) q, LATERAL (
  SELECT {_GONE_OFFSET} AS gone_offset, max(timestamp_ms) FILTER (WHERE NOT EXISTS (SELECT FROM remote_log_segment x WHERE {_OWN})) AS gone_ms
  FROM remote_log_segment_event x WHERE {_OWN} AND segment_id IS NOT NULL) gone
""")
# The segments of an earlier time of tiering are in the trash on their own terms. A purge's events, in version 0, do not say where they ended.
_UNTIERED: Final = f"""
SELECT q.*, gone.*, {_IS_TAKEN}, (SELECT {DATABASE_NOW_MS} - number / 1000 FROM database_position WHERE writer = '{REBUILD_WRITER}') AS rebuilt_for_ms
FROM ({{logs}}) q, LATERAL (
  SELECT {_GONE_OFFSET} AS tiered_offset, max(timestamp_ms) AS gone_ms
  FROM remote_log_segment_event x WHERE {_OWN} AND segment_id IS NOT NULL HAVING coalesce(min(version), 1) > 0) gone
WHERE start_offset > tiered_offset OR is_exact
"""
# Switching tiering off has raised this bound to the end of the segments, so it is the log start only above them.
_OF_NODES: Final = f"""
SELECT topic_id, partition, start_offset, false AS is_exact FROM partition_bounds q WHERE topic_id = :topic_id AND (
  NOT EXISTS (SELECT FROM remote_log_partition x WHERE {_OWN}) OR EXISTS (SELECT FROM remote_log_segment_event x WHERE {_OWN} AND gone_segment IS NOT NULL))"""
# An empty or outdated database lacks what Apache Kafka has copied.
_IS_COMPLETE: Final = f"(SELECT admission = 'admitted' FROM cluster) AND NOT {DELETION_SUSPENDED}"
_OF_REPORT: Final = f"""
SELECT topic_id, partition, log_start_offset AS start_offset, true AS is_exact FROM {_GIVEN} JOIN kafka_partition USING (topic_id, partition)
WHERE {_IS_COMPLETE} AND NOT EXISTS (SELECT FROM remote_log_segment x WHERE {_OWN})"""
_OF_COPY: Final = f"""
SELECT topic_id, partition, CAST(:offset AS bigint) AS start_offset, true AS is_exact FROM {_GIVEN} JOIN kafka_topic USING (topic_id)
WHERE {_IS_COMPLETE} AND NOT EXISTS (SELECT FROM remote_log_segment x WHERE {_OWN} OFFSET 1)
  AND NOT EXISTS (SELECT FROM kafka_broker WHERE broker_id = :broker_id AND q.topic_id = ANY (topic_ids))"""


def kept_start_of(offset: int | None, steps: Sequence[Sequence[Any]] | None) -> KeptStart:
    """Converts the columns of `kept_start`, which are null if a partition has no row."""
    return KeptStart(offset or 0, [Step(*step) for step in steps or ()])


def key_of(partition: TopicIdPartition) -> Key:
    """Returns the key of a partition's row."""
    return to_uuid(partition.topic_id), partition.partition


class Fates:
    """Reads and changes `kept_start`. A grace period begins by the later of this clock and the database's, and ends by the earlier."""

    def __init__(self, database: Database, policy: TrashPolicy, clock: Clock) -> None:
        self._database = database
        self._policy = policy
        self._clock = clock

    async def log_start_moved(
        self, connection: AsyncConnection, partition: TopicIdPartition, before: int | None
    ) -> None:
        """As `log_starts_moved`, for one partition."""
        await self.log_starts_moved(connection, {key_of(partition): before})

    async def log_starts_moved(
        self, connection: AsyncConnection, before: Mapping[Key, int | None]
    ) -> None:
        """Records changes of confirmed log starts, given their previous values. Call it in the transaction that has made them."""

        def moved(key: Key, row: Row[Any]) -> KeptStart:
            kept = kept_start_of(row.start_offset, row.steps).at(self.earlier_ms(row))
            if (before[key] or 0) > row.reported_offset:
                return kept.after_fall(row.reported_offset)
            return self._after_rise(kept, row, before[key], row.confirmed_offset)

        await self._change(connection, before, moved)

    async def declare(self, starts: Sequence[DeclaredStart]) -> None:
        """Records the deletions that brokers and managers are about to make.

        Those of a topic that has never been tiered are only in its bounds, until `tiering_begins`.
        """
        offsets = {(to_uuid(each.topic_id), each.partition): each.offset for each in sorted(starts)}
        found = await self._database.rows(_SWITCHED_OFF, _given(offsets))
        switched_off = {(log.topic_id, log.partition): log for log in found}

        def declared(key: Key, row: Row[Any]) -> KeptStart:
            kept = self.current(row)
            if key in switched_off and not row.is_tiered:
                return self._after_untiered_rise(kept, row, switched_off[key], offsets[key])
            if not row.is_tiered or offsets[key] <= row.confirmed_offset:
                return kept
            if not is_being_confirmed(row):
                kept = kept.after_fall(row.confirmed_offset)
            return self._after_rise(kept, row, row.earliest_log_offset, offsets[key])

        await self.change(offsets, declared)

    async def tiering_begins(self, connection: AsyncConnection, topic_id: uuid.UUID) -> None:
        """Records that the deletions while a topic was not tiered were final, because its first segments can have those records."""
        await self._record_final(connection, _OF_NODES, {"topic_id": topic_id})

    async def tiering_ends(
        self,
        connection: AsyncConnection,
        topic_id: uuid.UUID,
        name: str,
        configs: Mapping[str, str],
    ) -> None:
        """Records the grace period of the segments that now go to the trash. Forgets the declared starts that have not come about."""
        grace_ms = self._policy.rules().grace_ms_of(name, configs)
        await connection.execute(_SAVE_GRACE, {"topic_id": topic_id, "grace_ms": grace_ms})
        rows = await connection.execute(_WITH_STEPS, {"topic_id": topic_id})

        def confirmed(_: Key, row: Row[Any]) -> KeptStart:
            kept = self.current(row)
            return kept if is_being_confirmed(row) else kept.after_fall(row.confirmed_offset)

        await self._change(connection, [(row.topic_id, row.partition) for row in rows], confirmed)

    async def kafka_tiering_begins(self, connection: AsyncConnection, keys: Sequence[Key]) -> None:
        """The same for partitions that a broker of Apache Kafka has begun to report. Call it before `log_starts_moved`."""
        await self._record_final(connection, _OF_REPORT, _given(keys))

    async def copy_begins_below(self, segment: RemoteLogSegmentMetadata, log_start: int) -> None:
        """The same if Apache Kafka's first copy has overtaken that report, given the log start that the copy has seen."""
        values = _given([key_of(segment.topic_id_partition)])
        values |= {"offset": log_start, "broker_id": segment.broker_id}
        await self._database.write(lambda each: self._record_final(each, _OF_COPY, values))

    async def _record_final(
        self, connection: AsyncConnection, query: str, values: Mapping[str, object]
    ) -> None:
        found = await connection.execute(text(_UNTIERED.format(logs=query)), values)
        logs = {(log.topic_id, log.partition): log for log in found}

        def final(key: Key, row: Row[Any]) -> KeptStart:
            log, kept = logs[key], kept_start_of(row.start_offset, row.steps)
            # A rebuild forgets where the segments of an earlier time of tiering have ended.
            is_rebuilt = log.rebuilt_for_ms is not None and log.rebuilt_for_ms < self.grace_ms(row)
            if is_rebuilt and (row.configs is None or row.steps is not None or log.tiered_offset):
                return kept
            return self._after_untiered_rise(kept, row, log, log.start_offset)

        await self._change(connection, logs, final)

    async def record_missed(self) -> None:
        """Records the rises that a rebuild has left unrecorded. Stored by 0.6.0: such rises."""
        while rows := await self._database.rows(_UNRECORDED):
            await self.record([(row.topic_id, row.partition) for row in rows])

    async def record(self, keys: Collection[Key]) -> Sequence[Row[Any]]:
        """Brings the rows of these partitions up to date, and returns them as they were."""
        return await self.change(keys, lambda _, row: self.current(row))

    async def change(
        self, keys: Collection[Key], changed: Callable[[Key, Row[Any]], KeptStart]
    ) -> Sequence[Row[Any]]:
        """Stores new fates of the partitions that are known, and returns their previous rows."""
        return await self._database.write(
            lambda connection: self._change(connection, keys, changed)
        )

    def current(self, row: Row[Any]) -> KeptStart:
        """Returns a partition's kept start as of now."""
        kept = kept_start_of(row.start_offset, row.steps)
        kept = self._after_rise(kept, row, None, row.confirmed_offset, row.moved_ms)
        return kept.at(self.earlier_ms(row))

    def grace_ms(self, row: Row[Any]) -> int:
        """Returns the grace period of what is deleted now."""
        rules = self._policy.rules()
        return rules.grace_ms_of(row.topic or "", row.configs or {})

    def earlier_ms(self, row: Row[Any]) -> int:
        """Returns the time by which grace periods end."""
        return min(self._clock.now_ms(), int(row.now_ms))

    def _after_rise(
        self,
        kept: KeptStart,
        row: Row[Any],
        before: int | None,
        after: int,
        at_ms: int | None = None,
        *,
        grace_ms: int | None = None,
    ) -> KeptStart:
        grace_ms = self.grace_ms(row) if grace_ms is None else grace_ms
        # A final deletion must not wait for the clock that is behind.
        now_ms = max(self._clock.now_ms(), row.now_ms) if grace_ms else self.earlier_ms(row)
        return kept.after_rise(before, after, at_ms or now_ms, grace_ms)

    def _after_untiered_rise(
        self, kept: KeptStart, row: Row[Any], earlier: Row[Any], after: int
    ) -> KeptStart:
        """Records a final deletion. The records that are also in segments of an `earlier` time of tiering keep those segments' time in the trash."""
        if not earlier.is_taken:
            kept = self._after_rise(
                kept,
                row,
                None,
                min(after, earlier.tiered_offset),
                earlier.gone_ms,
                grace_ms=row.untiered_grace_ms,
            )
        # Without a time, it counts only as far as the leader confirms it.
        return kept.after_rise(None, after, 0, 0)

    async def _change(
        self,
        connection: AsyncConnection,
        keys: Collection[Key],
        changed: Callable[[Key, Row[Any]], KeptStart],
    ) -> Sequence[Row[Any]]:
        given = _given(keys)
        for lock in _LOCKS:
            await connection.execute(lock, given)
        rows, saved = [row for row in await connection.execute(_READ, given) if row.topic], []
        for row in rows:
            stored = kept_start_of(row.start_offset, row.steps)
            since_ms = stored.steps[-1].last_ms if stored.steps else 0
            kept = changed((row.topic_id, row.partition), row).within(
                row.confirmed_offset, since_ms
            )
            if kept != stored:
                names = {
                    "topic_id": str(row.topic_id),
                    "partition": row.partition,
                    "topic": row.topic,
                }
                saved.append(names | {"start_offset": kept.offset, "steps": kept.steps})
        if saved:
            await connection.execute(_SAVE, {"rows": json.dumps(saved)})
        return rows


def _given(keys: Collection[Key]) -> dict[str, object]:
    return {"topic_ids": [key[0] for key in keys], "partitions": [key[1] for key in keys]}


def is_being_confirmed(row: Row[Any]) -> bool:
    """Whether the last recorded rise is so recent that it counts without a confirmation."""
    return bool(row.steps) and Step(*row.steps[-1]).last_ms > row.now_ms - _CONFIRMATION_MS
