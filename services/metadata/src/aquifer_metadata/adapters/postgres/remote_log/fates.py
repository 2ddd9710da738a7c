"""Records the fate of deleted records in `kept_start`, whenever the database learns that a log start moves.

The *fate* of deleted records is how long they stay in the trash. A `KeptStart` describes it: the
offset below which records are erased, and *steps*, the later rises of the log start, each with the
end of its grace period. A *final* deletion has no grace period; deletions from a log that is not
tiered are final.

A broker *declares* a log start before it deletes records. A start is *confirmed* once a leader, the
journal or Apache Kafka has reported it. A start that is only declared may never come about, so the
stored kept start does not pass the confirmed one.
"""

import json
import uuid
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.trash import untiered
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


class FateRow(NamedTuple):
    """What the database knows of a partition's log start and of the records below it.

    Attributes:
        topic: The topic's name. It is empty if the partition is unknown.
        configs: The topic's configs, or None if no broker node hosts it.
        start_offset, steps: The columns of `kept_start`, or None if the partition has no row there.
        reported_offset: The highest log start that a leader, the journal or Apache Kafka reports.
        confirmed_offset: The same, but at least `start_offset`.
        earliest_log_offset: The log start that a leader has recorded with the segments.
        now_ms: The time by the database's clock.
        moved_ms: When the log start rose to `confirmed_offset`, if no step records that and the
            history knows.
    """

    topic_id: uuid.UUID
    partition: int
    topic: str
    configs: Mapping[str, str] | None
    start_offset: int | None
    steps: Sequence[Sequence[Any]] | None
    reported_offset: int
    confirmed_offset: int
    earliest_log_offset: int | None
    is_tiered: bool
    now_ms: int
    moved_ms: int | None


# Stored by 0.6.0: no record of a deletion without a trash, which the history dates all the same.
FATE_COLUMNS: Final = f"""
q.topic_id, q.partition,
coalesce(p.topic, a.topic, t.name, k.topic, '') AS topic,
t.configs, k.start_offset, k.steps,
{_REPORTED} AS reported_offset,
{CONFIRMED} AS confirmed_offset,
p.earliest_log_offset,
p.topic IS NOT NULL AND p.delete_state IS NULL AS is_tiered,
{DATABASE_NOW_MS} AS now_ms,
CASE
  WHEN {_IS_UNRECORDED} THEN (
    SELECT max(timestamp_ms)
    FROM remote_log_segment_event x
    WHERE (x.topic_id, x.partition, x.earliest_log_offset) = (q.topic_id, q.partition, {CONFIRMED}))
END AS moved_ms
"""
FATE_JOINS: Final = f"""
LEFT JOIN remote_log_partition p USING (topic_id, partition)
LEFT JOIN kept_start k USING (topic_id, partition)
LEFT JOIN kafka_partition a USING (topic_id, partition)
LEFT JOIN coordinated_log l USING (topic_id, partition)
LEFT JOIN {HOSTED} t USING (topic_id)
"""
"""With `FATE_COLUMNS`, selects a `FateRow` for each of the partitions `q`."""
_LOCKS: Final = [
    text(
        f"SELECT FROM {table} x JOIN {untiered.GIVEN} USING (topic_id, partition) ORDER BY "
        "x.topic_id, x.partition FOR UPDATE OF x"
    )
    for table in ("remote_log_partition", "kept_start")
]
_READ: Final = Query(FateRow, text(f"SELECT {FATE_COLUMNS} FROM {untiered.GIVEN} {FATE_JOINS}"))
_SAVE: Final = text("""
INSERT INTO kept_start
SELECT *
FROM jsonb_populate_recordset(NULL::kept_start, CAST(:rows AS jsonb))
ON CONFLICT (topic_id, partition) DO UPDATE SET
  (start_offset, steps, topic) = (excluded.start_offset, excluded.steps, excluded.topic)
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


def kept_start_of(offset: int | None, steps: Sequence[Sequence[Any]] | None) -> KeptStart:
    """Converts the columns of `kept_start`, which are null if a partition has no row."""
    return KeptStart(offset or 0, [Step(*step) for step in steps or ()])


def key_of(partition: TopicIdPartition) -> Key:
    """Returns the key of a partition's row."""
    return to_uuid(partition.topic_id), partition.partition


class Fates:
    """Reads and changes `kept_start`.

    This process's clock may differ from the database's. A grace period begins by the later of the
    two, and ends by the earlier.
    """

    def __init__(self, database: Database, policy: TrashPolicy, clock: Clock) -> None:
        self._database = database
        self._policy = policy
        self._clock = clock

    async def log_start_moved(
        self, connection: AsyncConnection, partition: TopicIdPartition, before: int | None
    ) -> None:
        """Records that one partition's confirmed log start has moved from `before`."""
        await self.log_starts_moved(connection, {key_of(partition): before})

    async def log_starts_moved(
        self, connection: AsyncConnection, before: Mapping[Key, int | None]
    ) -> None:
        """Records that confirmed log starts have risen or fallen. `before` has their previous values.

        Call it in the transaction that has moved them.
        """

        def moved(key: Key, row: FateRow) -> KeptStart:
            # Start from the stored state, after the steps whose grace period has ended.
            kept = kept_start_of(row.start_offset, row.steps).at(self.earlier_ms(row))
            # After a fall, the records from the reported log start on are live again.
            has_fallen = (before[key] or 0) > row.reported_offset
            if has_fallen:
                return kept.after_fall(row.reported_offset)
            return self._after_rise(kept, row, before[key], row.confirmed_offset)

        await self._change(connection, before, moved)

    async def declare(self, starts: Sequence[DeclaredStart]) -> None:
        """Records the deletions that brokers and managers are about to make, as new log starts.

        What is recorded depends on the partition:

        - It is tiered: the deleted records get a grace period.
        - It was tiered earlier, but is not now: the deletion is final.
        - It has never been tiered: nothing. The audit's log bounds have the deletion, and
          `tiering_begins` reads it from there if the topic is ever tiered.
        """
        # `is_untiered` says that the log was not tiered when the broker made the declaration. If
        # tiering has begun since, `_declare_late` records the declaration, and the rest skips it.
        already_recorded = await self._declare_late(
            _highest(start for start in starts if start.is_untiered)
        )
        offsets = _highest(
            declared_start
            for declared_start in starts
            if not (
                declared_start.is_untiered and _key_of_start(declared_start) in already_recorded
            )
        )
        earlier_tierings = _by_key(
            await self._database.fetch(untiered.OF_DECLARATIONS, _given(offsets))
        )

        def declared(key: Key, row: FateRow) -> KeptStart:
            kept = self.current(row)
            if key in earlier_tierings and _is_off(row):  # It was tiered earlier, but is not now.
                return self._after_untiered_rise(kept, row, earlier_tierings[key], offsets[key])
            if not row.is_tiered or offsets[key] <= row.confirmed_offset:
                return kept
            # An earlier declaration that was not confirmed in time may have failed, so it is dropped.
            if not is_being_confirmed(row):
                kept = kept.after_fall(row.confirmed_offset)
            return self._after_rise(kept, row, row.earliest_log_offset, offsets[key])

        await self.change(offsets, declared)

    async def _declare_late(self, offsets: Mapping[Key, int]) -> Collection[Key]:
        """Records late declarations as final deletions, and returns their partitions.

        `offsets` has log starts that were declared while their logs were not tiered. A declaration
        is *late* if the log's tiering has begun since. The others are ignored.

        A leader's report of the new log start may have arrived first, and given the deleted records
        a grace period. The final deletion replaces that grace period.
        """
        if not offsets:
            return ()
        rows = await self._database.fetch(untiered.OF_LATE_DECLARATIONS, _given(offsets))
        earlier_tierings = _by_key(row.earlier for row in rows)

        def final(key: Key, row: FateRow) -> KeptStart:
            kept = self.current(row)
            # Take out the step that reached the declared offset, and all later steps. Record the
            # rise as final instead. `completed_by` then puts the later steps back.
            without_this_rise = kept.before_rise_to(offsets[key])
            return kept.completed_by(
                self._after_untiered_rise(
                    without_this_rise, row, earlier_tierings[key], offsets[key]
                )
            )

        if earlier_tierings:
            await self.change(earlier_tierings, final)
        return earlier_tierings

    async def found_on_disks(self, connection: AsyncConnection, starts: Mapping[Key, int]) -> None:
        """Records as final the deletions that a rebuild finds on the disks of untiered topics.

        `starts` has the log starts that the brokers have found on their disks. The declarations of
        those starts may have been lost with the database.
        """
        values = _given(starts) | {"offsets": list(starts.values())}
        earlier_tierings = _by_key(await untiered.OF_DISKS.rows(connection, values))

        def found(key: Key, row: FateRow) -> KeptStart:
            kept = kept_start_of(row.start_offset, row.steps)
            if not _is_off(row):  # The partition is tiered.
                return kept
            return self._after_untiered_rise(kept, row, earlier_tierings[key], starts[key])

        await self._change(connection, earlier_tierings, found)

    async def tiering_begins(self, connection: AsyncConnection, topic_id: uuid.UUID) -> None:
        """Records as final the deletions that a topic made before its tiering begins.

        They need a record because the topic's first remote segments can still hold the deleted
        records.
        """
        await self._record_final(connection, untiered.OF_BOUNDS, {"topic_id": topic_id})

    async def tiering_ends(
        self,
        connection: AsyncConnection,
        topic_id: uuid.UUID,
        name: str,
        configs: Mapping[str, str],
    ) -> None:
        """Records the grace period of a topic's segments, which go to the trash because its tiering ends.

        Also forgets the declared log starts that were not confirmed in time.
        """
        grace_ms = self._policy.rules().grace_ms_of(name, configs)
        await connection.execute(_SAVE_GRACE, {"topic_id": topic_id, "grace_ms": grace_ms})
        rows = await connection.execute(_WITH_STEPS, {"topic_id": topic_id})

        def confirmed(_: Key, row: FateRow) -> KeptStart:
            kept = self.current(row)
            return kept if is_being_confirmed(row) else kept.after_fall(row.confirmed_offset)

        await self._change(connection, [(row.topic_id, row.partition) for row in rows], confirmed)

    async def kafka_tiering_begins(self, connection: AsyncConnection, keys: Sequence[Key]) -> None:
        """Records as final the earlier deletions of partitions that Apache Kafka has begun to report as tiered.

        Call it before `log_starts_moved`.
        """
        await self._record_final(connection, untiered.OF_KAFKA_REPORT, _given(keys))

    async def copy_begins_below(self, segment: RemoteLogSegmentMetadata, log_start: int) -> None:
        """Records as final the deletions that Apache Kafka made before a partition's first copy.

        Those deletions were made while the partition was not tiered. `kafka_tiering_begins`
        normally records them, but the first copied `segment` can arrive before the broker has
        reported the partition as tiered. `log_start` is the log start at the time of the copy.
        """
        values = _given([key_of(segment.topic_id_partition)])
        values |= {"offset": log_start, "broker_id": segment.broker_id}
        await self._database.write(
            lambda connection: self._record_final(connection, untiered.OF_KAFKA_COPY, values)
        )

    async def _record_final(
        self,
        connection: AsyncConnection,
        query: Query[untiered.TieringBeginning],
        values: Mapping[str, object],
    ) -> None:
        """Records as final the deletions that some logs made before their tiering began.

        `query` selects the logs. Each comes with the offset at which its tiering begins, and with
        what has become of the segments from any `earlier` period of tiering.
        """
        logs = {log.earlier.key: log for log in await query.rows(connection, values)}

        def final(key: Key, row: FateRow) -> KeptStart:
            kept = kept_start_of(row.start_offset, row.steps)
            return self._after_untiered_rise(kept, row, logs[key].earlier, logs[key].start_offset)

        await self._change(connection, logs, final)

    async def record_missed(self) -> None:
        """Records the rises that a rebuild has left unrecorded. Stored by 0.6.0: such rises."""
        while rows := await self._database.rows(_UNRECORDED):
            await self.record([(row.topic_id, row.partition) for row in rows])

    async def record(self, keys: Collection[Key]) -> Sequence[FateRow]:
        """Brings the rows of these partitions up to date, and returns them as they were."""
        return await self.change(keys, lambda _, row: self.current(row))

    async def change(
        self, keys: Collection[Key], changed: Callable[[Key, FateRow], KeptStart]
    ) -> Sequence[FateRow]:
        """Stores the kept start that `changed` computes for each known partition, and returns the previous rows."""
        return await self._database.write(
            lambda connection: self._change(connection, keys, changed)
        )

    def current(self, row: FateRow) -> KeptStart:
        """Returns a partition's kept start as of now."""
        kept = kept_start_of(row.start_offset, row.steps)
        kept = self._after_rise(kept, row, None, row.confirmed_offset, row.moved_ms)
        return kept.at(self.earlier_ms(row))

    def grace_ms(self, row: FateRow) -> int:
        """Returns the grace period of what is deleted now."""
        rules = self._policy.rules()
        return rules.grace_ms_of(row.topic, row.configs or {})

    def earlier_ms(self, row: FateRow) -> int:
        """Returns the time by which grace periods end."""
        return min(self._clock.now_ms(), row.now_ms)

    def _after_rise(
        self,
        kept: KeptStart,
        row: FateRow,
        before: int | None,
        after: int,
        at_ms: int | None = None,
        *,
        grace_ms: int | None = None,
    ) -> KeptStart:
        """Returns `kept` with a step for a rise of the log start from `before` to `after`.

        The rise is dated `at_ms`, by default now. Its grace period is `grace_ms`, by default the
        topic's.
        """
        grace_ms = self.grace_ms(row) if grace_ms is None else grace_ms
        # A grace period begins by the later of the two clocks, so that it is never cut short. A
        # final deletion is dated by the earlier clock, so that it is due at once.
        now_ms = max(self._clock.now_ms(), row.now_ms) if grace_ms else self.earlier_ms(row)
        return kept.after_rise(before, after, at_ms or now_ms, grace_ms)

    def _after_untiered_rise(
        self, kept: KeptStart, row: FateRow, earlier: untiered.EarlierTiering, after: int
    ) -> KeptStart:
        """Returns `kept` with a final deletion up to the offset `after`, made while the log was not tiered.

        The log may have been tiered in an `earlier` period, whose segments went to the trash when
        that tiering ended. The deleted records below `earlier.tiered_offset` are also in those
        segments, so they get the segments' grace period. They get none if an erasure or a restore
        has already taken the segments out of the trash (`is_taken`).
        """
        if not earlier.is_taken:
            kept = self._after_rise(
                kept,
                row,
                None,
                min(after, earlier.tiered_offset),
                earlier.gone_ms,
                grace_ms=earlier.grace_ms,
            )
        # The remaining records are deleted without a grace period. The step has the time 0, so it
        # never counts as a recent declaration, and takes effect only as far as it is confirmed.
        return kept.after_rise(None, after, 0, 0)

    async def _change(
        self,
        connection: AsyncConnection,
        keys: Collection[Key],
        changed: Callable[[Key, FateRow], KeptStart],
    ) -> Sequence[FateRow]:
        """Locks the partitions, stores the kept start that `changed` computes for each, and returns the old rows.

        Partitions that the database does not know are skipped.

        A stored kept start never passes the confirmed log start. If `changed` returns 100 but only
        80 is confirmed, 80 is stored, with a step from 80 to 100 whose grace period has ended.
        """
        key_arrays = _given(keys)
        for lock in _LOCKS:
            await connection.execute(lock, key_arrays)
        # The row of an unknown partition has an empty topic name.
        rows, changed_rows = (
            [row for row in await _READ.rows(connection, key_arrays) if row.topic],
            [],
        )
        for row in rows:
            stored = kept_start_of(row.start_offset, row.steps)
            last_rise_ms = stored.steps[-1].last_ms if stored.steps else 0
            kept = changed((row.topic_id, row.partition), row).within(
                row.confirmed_offset, last_rise_ms
            )
            if kept != stored:
                identity = {
                    "topic_id": str(row.topic_id),
                    "partition": row.partition,
                    "topic": row.topic,
                }
                changed_rows.append(identity | {"start_offset": kept.offset, "steps": kept.steps})
        if changed_rows:
            await connection.execute(_SAVE, {"rows": json.dumps(changed_rows)})
        return rows


def _given(keys: Collection[Key]) -> dict[str, object]:
    return {
        "topic_ids": [topic_id for topic_id, _ in keys],
        "partitions": [partition for _, partition in keys],
    }


def _key_of_start(start: DeclaredStart) -> Key:
    return to_uuid(start.topic_id), start.partition


def _highest(starts: Iterable[DeclaredStart]) -> dict[Key, int]:
    """Returns the highest declared offset of each partition."""
    return {_key_of_start(each): each.offset for each in sorted(starts)}


def _by_key(logs: Iterable[untiered.EarlierTiering]) -> dict[Key, untiered.EarlierTiering]:
    return {log.key: log for log in logs}


def _is_off(row: FateRow) -> bool:
    """Returns whether a partition is not tiered. Its topic's config shows tiering before any leader does."""
    return not (row.is_tiered or is_true(row.configs or {}, REMOTE_STORAGE_ENABLE))


def is_being_confirmed(row: FateRow) -> bool:
    """Whether the last recorded rise is so recent that it counts without a confirmation."""
    if not row.steps:
        return False
    return Step(*row.steps[-1]).last_ms > row.now_ms - _CONFIRMATION_MS
