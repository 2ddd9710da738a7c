"""Reads and raises the kept starts of tiered logs, and lists the deleted records that are still kept.

Records between the kept start and the log start are deleted, but the trash still *owes* them: they
can be restored. They are *in place* while their segments have not moved to the store's trash. A
partition's *fate* is its row with the kept start and the *steps*, which are the rises of the log
start that the kept start has yet to follow.
"""

import uuid
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Final, NamedTuple

from aquifer.metadata.v1.trash_service_pb2 import KeptRecords, MissingOffsets
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.convert import tip_to_pb
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.remote_log import fates
from aquifer_metadata.domain.kept_start import KeptStart
from aquifer_metadata.domain.trash import DeletedSegment, TrashPolicy, keep_ms

_PAGE: Final = 500
_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_DELETING: Final = int(RemoteLogSegmentState.DELETE_SEGMENT_STARTED)
# A deletion stays unfinished, and its segment outside the store's trash, for as long as the store is down.
_IS_MOVING: Final = f"(state = {_DELETING} AND broker_id <> {REPLACED_BROKER_ID})"
_IS_IN_PLACE: Final = f"(state = {_FINISHED} OR {_IS_MOVING})"
_OWN: Final = "(x.topic_id, x.partition) = (p.topic_id, p.partition)"


def uncompacted_for_ms(configs: str, segments: str) -> str:
    """Returns SQL for `DeletedSegment.uncompacted_for_ms`, given SQL for a topic's configs and a
    condition on the segments `x`.
    """
    return f"""CASE WHEN {configs} ->> 'cleanup.policy' LIKE '%compact%' THEN (
    SELECT greatest(0, {DATABASE_NOW_MS} - min(created_at_ms)) FROM remote_log_segment x
    WHERE {segments} AND coalesce((rewrite ->> 'compacted_below')::bigint, 0) <= end_offset) ELSE 0 END"""


class _KeptRow(NamedTuple):
    """A partition's fate, and what is still in place of its segments.

    Attributes:
        stored_offset: The first offset of the segments that have not left for the trash.
        deleting_offset: The first offset of those whose deletion has started.
        tiered_offset: The offset after the last one that was copied.
        size_bytes: An estimate of the part of the finished segments that is below the log start.
    """

    fate: fates.FateRow
    stored_offset: int | None
    deleting_offset: int | None
    tiered_offset: int
    size_bytes: int
    uncompacted_for_ms: int


_LIST: Final = f"""
SELECT p.*,
  (SELECT greatest(start_offset, (rewrite ->> 'deleted_below')::bigint)
   FROM remote_log_segment x
   WHERE {_OWN} AND {_IS_IN_PLACE}
   ORDER BY start_offset LIMIT 1) AS stored_offset,
  (SELECT min(start_offset)
   FROM remote_log_segment x
   WHERE {_OWN} AND {_IS_MOVING} AND x.start_offset < p.confirmed_offset) AS deleting_offset,
  (SELECT coalesce(max(highest_offset) + 1, 0)
   FROM remote_log_epoch x
   WHERE {_OWN}) AS tiered_offset,
  (SELECT coalesce(
     sum(segment_size_bytes
         * least(1, (p.confirmed_offset - x.start_offset) / (end_offset - x.start_offset + 1.0))),
     0)::bigint
   FROM remote_log_segment x
   WHERE {_OWN} AND state = {_FINISHED} AND x.start_offset < p.confirmed_offset) AS size_bytes,
  {uncompacted_for_ms("p.configs", f"{_OWN} AND state = {_FINISHED}")} AS uncompacted_for_ms
FROM (
  SELECT {fates.FATE_COLUMNS}
  FROM (SELECT topic_id, partition FROM remote_log_partition WHERE {{chosen}}) q {fates.FATE_JOINS}
  WHERE (topic_id, partition) > (:topic_id, :partition)
    AND (:name <> '' OR {fates.CONFIRMED} > 0 OR k.steps IS NOT NULL)
  ORDER BY topic_id, partition LIMIT {_PAGE}) p
ORDER BY topic_id, partition
"""
_LIST_ALL: Final = Query(_KeptRow, text(_LIST.replace("{chosen}", "delete_state IS NULL")))
_NAMED: Final = "topic = :name UNION SELECT topic_id, partition FROM kept_start WHERE topic = :name"
_LIST_NAMED: Final = Query(_KeptRow, text(_LIST.replace("{chosen}", _NAMED)))


class SqlKeptStarts:
    """Implements `KeptStartStore`."""

    def __init__(self, database: Database, policy: TrashPolicy, clock: Clock) -> None:
        self._database = database
        self._policy = policy
        self._fates = fates.Fates(database, policy, clock)

    async def kept_start(self, partition: TopicIdPartition, log_start_offset: int) -> int:
        """Returns the offset below which a partition's records may be erased, at most `log_start_offset`.

        It is 0 for a partition that is unknown or not tiered, and `log_start_offset` if no grace
        period applies.
        """
        rows = await self._fates.record([fates.key_of(partition)])
        if not rows or not rows[0].is_tiered:
            return 0
        kept = self._fates.current(rows[0])
        # Earlier deletions may still be in their grace period, or new deletions may get one.
        has_grace_period = kept.steps or self._fates.grace_ms(rows[0])
        return min(kept.offset, log_start_offset) if has_grace_period else log_start_offset

    async def raise_to(self, offsets: Mapping[TopicIdPartition, int]) -> None:
        """Ends the grace period of the records below each partition's offset, up to its recorded log start."""
        wanted = {fates.key_of(partition): offset for partition, offset in offsets.items()}

        def raised(key: fates.Key, row: fates.FateRow) -> KeptStart:
            kept = self._fates.current(row)
            return kept.raised_to(min(wanted[key], kept.known_log_start))

        await self._fates.change(wanted, raised)

    async def kept_records(self, name: str) -> AsyncIterator[Sequence[KeptRecords]]:
        """Yields pages that describe each partition's deleted records.

        With a `name`, it lists the partitions of the topics of that name. With an empty one, it
        lists all partitions that have deleted records in place.
        """
        values = {"name": name, "topic_id": uuid.UUID(int=0), "partition": -1}
        while rows := await self._database.fetch(_LIST_NAMED if name else _LIST_ALL, values):
            listed = map(self._records, rows)
            if page := [records for records in listed if name or _are_in_place(records)]:
                yield page
            if len(rows) < _PAGE:
                return
            values |= {"topic_id": rows[-1].fate.topic_id, "partition": rows[-1].fate.partition}

    def _records(self, row: _KeptRow) -> KeptRecords:
        """Describes one partition's deleted records: their offsets, their size, and when they are erased."""
        fate = row.fate
        kept = self._fates.current(fate)
        # A log start that a broker has just declared counts before any leader confirms it.
        log_start = (
            kept.known_log_start if fates.is_being_confirmed(fate) else fate.confirmed_offset
        )
        # This is the longest grace time that any of the deleted records has left.
        owed_ms = kept.owed_ms(fate.now_ms, 0, kept.known_log_start)
        # Ask the trash's rules how long a segment with these records would stay. That is `owed_ms`,
        # unless compaction shortens it. If no step is recorded, the leader may still have deleted
        # records without reporting it yet. Those get a whole grace period from now.
        segment = DeletedSegment(
            topic=fate.topic,
            configs=fate.configs,
            uncompacted_for_ms=row.uncompacted_for_ms,
            owed_ms=owed_ms,
            is_below_start=bool(kept.steps),
        )
        max_keep_ms = keep_ms(segment, self._policy.rules())
        # The oldest step has the first records to be erased.
        until_ms = min([fate.now_ms + max_keep_ms, *(step.until_ms for step in kept.steps[:1])])
        # A partition that is no longer tiered keeps nothing in place, because all its segments move
        # to the store's trash. A tiered partition keeps records if a grace period applies.
        has_trash = fate.is_tiered and (kept.steps or self._fates.grace_ms(fate))
        where = TopicIdPartition(from_uuid(fate.topic_id), fate.topic, fate.partition)
        # These offsets had a shorter grace period than earlier ones, and it has already ended.
        expired_ranges = kept.final_ranges(self._fates.earlier_ms(fate))
        return KeptRecords(
            partition=tip_to_pb(where),
            kept_start_offset=kept.offset,
            log_start_offset=max(log_start, kept.offset),
            # The trash owes every record from this offset on. The offset is left out if the records
            # may not stay for exactly `owed_ms`, as when compaction ends their grace period early.
            owed_offset=kept.owed_offset(fate.now_ms) if max_keep_ms == owed_ms else None,
            stored_offset=row.stored_offset,
            tiered_offset=row.tiered_offset if fate.is_tiered else max(log_start, kept.offset),
            size_bytes=row.size_bytes,
            first_deleted_ms=kept.steps[0].first_ms if kept.steps else fate.now_ms,
            last_deleted_ms=max((step.last_ms for step in kept.steps), default=fate.now_ms),
            kept_until_ms=until_ms if has_trash else 0,
            deleting_offset=row.deleting_offset,
            final=(
                MissingOffsets(start_offset=offsets.start, end_offset=offsets.stop)
                for offsets in expired_ranges
            ),
        )


def _are_in_place(records: KeptRecords) -> bool:
    """Returns whether any of a partition's deleted records have yet to reach the store's trash."""
    first = records.stored_offset if records.HasField("stored_offset") else records.tiered_offset
    is_moving = records.HasField("deleting_offset")
    return is_moving or max(first, records.kept_start_offset) < records.log_start_offset
