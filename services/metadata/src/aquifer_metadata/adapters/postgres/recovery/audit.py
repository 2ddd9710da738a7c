"""Stores what the audit compares and finds: stored offsets, known log bounds, and gaps.

A gap is *accepted* once the loss of its records is acknowledged as final. Until then, a later audit
can find the records and remove the gap.
"""

import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.gaps import Gap, merged, offsets_text, without
from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from sqlalchemy import delete, text
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import bounds as log_bounds
from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.rows import (
    GapRow,
    from_uuid,
    load_hosted_topics,
    to_uuid,
)
from aquifer_metadata.adapters.postgres.engine.change_marks import Subject, changes_since
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.recovery.state import check_not_recovering
from aquifer_metadata.adapters.postgres.remote_log.fates import Fates
from aquifer_metadata.adapters.postgres.tables import offset_gap
from aquifer_metadata.domain.audit import (
    ChangedTopics,
    DeclaredStart,
    EarlyDeletion,
    FutureSegments,
    StoredBounds,
    StoredOffsets,
)

_PAGE: Final = 500
_AFTER: Final = "(topic_id, partition) > (:topic_id, :partition)"
_OWN: Final = "(x.topic_id, x.partition) = (k.topic_id, k.partition)"


class _StoredRow(NamedTuple):
    """The fields of `StoredOffsets`, with the partition in three columns."""

    topic_id: uuid.UUID
    topic: str
    partition: int
    log_start_offset: int | None
    segment_runs: Sequence[int]
    released_offset: int | None
    journal_end_offset: int | None
    journal_runs: Sequence[int]


# The referenced ranges are those by which readers find segments.
_STORED: Final = f"""
SELECT topic_id, k.topic, partition,
  greatest(p.earliest_log_offset, l.log_start_offset) AS log_start_offset,
  ARRAY(
    SELECT unnest(ARRAY[leader_epoch, lower(run), upper(run)])
    FROM (
      SELECT leader_epoch, unnest(range_agg(int8range(start_offset, end_offset + 1))) AS run
      FROM remote_log_segment_epoch x
      WHERE {_OWN} AND referenced AND start_offset <= end_offset
      GROUP BY leader_epoch) runs) AS segment_runs,
  l.released_offset, l.end_offset AS journal_end_offset,
  ARRAY(
    SELECT unnest(ARRAY[lower(run), upper(run)])
    FROM (
      SELECT unnest(range_agg(int8range(start_offset, end_offset))) AS run
      FROM coordinated_chunk x
      WHERE {_OWN}) runs) AS journal_runs
FROM (
  (SELECT topic_id, partition, topic
   FROM remote_log_partition
   WHERE {_AFTER} AND {{named}} AND :topic IN (topic, '') AND delete_state IS NULL
   ORDER BY 1, 2 LIMIT {_PAGE})
  UNION
  (SELECT topic_id, partition, name
   FROM coordinated_log
   JOIN topic USING (topic_id)
   WHERE {_AFTER} AND {{named}} AND :topic IN (name, '')
   ORDER BY 1, 2 LIMIT {_PAGE})
  ORDER BY 1, 2 LIMIT {_PAGE}) k
LEFT JOIN remote_log_partition p USING (topic_id, partition)
LEFT JOIN coordinated_log l USING (topic_id, partition)
ORDER BY topic_id, partition
"""
_ALL_STORED: Final = Query(_StoredRow, text(_STORED.format(named="true")))
_SOME_STORED: Final = Query(_StoredRow, text(_STORED.format(named=log_bounds.IS_NAMED)))
# Deletes the accepted gaps that retention has passed, and the gaps of topics that are deleted for good.
_FORGET: Final = text(f"""
DELETE FROM offset_gap g WHERE NOT EXISTS (
  SELECT FROM remote_log_partition p WHERE (p.topic_id, p.partition) = (g.topic_id, g.partition)
    AND p.delete_state = {RemotePartitionDeleteState.DELETE_PARTITION_MARKED:d})
  AND NOT EXISTS (SELECT FROM topic t WHERE t.topic_id = g.topic_id)
  AND NOT EXISTS (SELECT FROM deleted_topic d WHERE d.topic_id = g.topic_id)
  AND NOT EXISTS (SELECT FROM kafka_topic k WHERE k.topic_id = g.topic_id AND restored_from IS NOT NULL)
OR accepted AND end_offset <= (
  SELECT earliest_log_offset FROM remote_log_partition p WHERE (p.topic_id, p.partition) = (g.topic_id, g.partition))
""")
# Links and read replicas look for written rows (`read_replica.changes`), and a gap that is taken back leaves none.
_TOUCH: Final = text("""
UPDATE topic_partition
SET leader_epoch = leader_epoch
WHERE topic_id = :topic_id AND partition = ANY(CAST(:partitions AS int[]))
""")
_IS_RESTORED_FOR_KAFKA: Final = text(
    "SELECT EXISTS (SELECT FROM kafka_topic WHERE topic_id = :topic_id AND restored_from IS NOT NULL)"
)
_EARLY_DELETIONS: Final = Query(
    EarlyDeletion,
    text(f"""
    WITH clock AS (SELECT (extract(epoch FROM now()) * 1000)::bigint AS now_ms)
    SELECT topic_id, partition, min(s.start_offset) AS start_offset, max(s.end_offset) + 1 AS end_offset
    FROM remote_log_segment_event e
    JOIN unnest(CAST(:topic_ids AS uuid[]), CAST(:retention_ms AS bigint[])) t(topic_id, retention_ms)
        USING (topic_id),
      clock,
      jsonb_to_record(e.gone_segment)
        s(start_offset bigint, end_offset bigint, max_timestamp_ms numeric)
    WHERE e.sequence > (SELECT max(sequence) - 100000 FROM remote_log_segment_event)
      AND e.gone_segment IS NOT NULL
      AND e.timestamp_ms > now_ms - 86400000
      AND (
        retention_ms < 0
        OR e.timestamp_ms - max_timestamp_ms < retention_ms / 2
          AND now_ms - max_timestamp_ms < retention_ms)
      AND EXISTS (
        SELECT FROM remote_log_segment_event f
        WHERE f.segment_id = e.segment_id
          AND f.to_state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d})
    GROUP BY 1, 2
    ORDER BY 1, 2 LIMIT 1000
    """),
)


class _FutureRow(NamedTuple):
    topic_id: KafkaUuid
    partition: int
    start_offset: int
    end_offset: int
    timestamp_ms: int


# The first condition is that of the index.
_FUTURE_SEGMENTS: Final = Query(
    _FutureRow,
    text(f"""
    SELECT topic_id, partition, min(start_offset) AS start_offset, max(end_offset) + 1 AS end_offset,
      max(max_timestamp_ms) AS timestamp_ms
    FROM remote_log_segment
    WHERE max_timestamp_ms > created_at_ms + 3600000
      AND max_timestamp_ms > (extract(epoch FROM now()) * 1000)::bigint + 3600000
      AND state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d}
    GROUP BY 1, 2
    ORDER BY 2, 1 LIMIT 20000
    """),
)


class SqlAuditStore:
    """Implements `AuditStore`."""

    def __init__(self, database: Database, signal: ChangeSignal, fates: Fates) -> None:
        self._database = database
        self._fates = fates
        self._signal = signal

    async def changed_topics(self, cursor: str) -> ChangedTopics:
        """Returns the next cursor, the topics that have changed since `cursor`, and the cluster version.

        The topics are None if it is unknown which have changed.
        """

        async def work(connection: AsyncConnection) -> ChangedTopics:
            next_cursor, marks = await changes_since(connection, cursor, [Subject.TOPIC])
            topic_ids = None
            if marks is not None:
                marked = marks.get(Subject.TOPIC, ())
                topic_ids = [from_uuid(uuid.UUID(mark.topic)) for mark in marked]
            return ChangedTopics(
                next_cursor, topic_ids, await change_log.current_version(connection)
            )

        return await self._database.snapshot(work)

    async def stored_offsets(
        self, topic: str, topic_ids: Sequence[KafkaUuid] = ()
    ) -> AsyncIterator[Sequence[StoredOffsets]]:
        """Yields pages of the offsets that each partition has in remote segments and in the journal.

        A `topic` name or `topic_ids` restrict the partitions; an empty value does not.
        """
        # Each page starts after this key, and the initial key sorts before every partition.
        values = {"topic": topic, "topic_id": uuid.UUID(int=0), "partition": -1}
        values["topic_ids"] = list(map(to_uuid, topic_ids))
        query = _SOME_STORED if topic_ids else _ALL_STORED
        while rows := await self._database.fetch(query, values):
            yield [
                StoredOffsets(
                    topic_id_partition=TopicIdPartition(
                        from_uuid(row.topic_id), row.topic, row.partition
                    ),
                    log_start_offset=row.log_start_offset,
                    segment_runs=row.segment_runs,
                    released_offset=row.released_offset,
                    journal_end_offset=row.journal_end_offset,
                    journal_runs=row.journal_runs,
                )
                for row in rows
            ]
            if len(rows) < _PAGE:
                return
            values |= {"topic_id": rows[-1].topic_id, "partition": rows[-1].partition}

    async def revise(
        self, topic_id: KafkaUuid, *, lost: Sequence[Gap], found: Sequence[Gap]
    ) -> None:
        """Records the `lost` offsets of a topic as gaps, and removes the `found` offsets from its gaps.

        Accepted gaps do not change.
        """
        key = to_uuid(topic_id)
        _check_offsets([*lost, *found])

        async def work(connection: AsyncConnection) -> None:
            changes = await change_log.begin(connection)
            unaccepted = [gap._replace(accepted=False) for gap in lost]
            await record_gaps(connection, key, unaccepted, found)
            # Links and read replicas notice changes only by the rows that were written, and a
            # removed gap leaves no row. Its partition's row is therefore rewritten unchanged.
            if partitions := list({gap.partition for gap in found}):
                await connection.execute(_TOUCH, {"topic_id": key, "partitions": partitions})
            # If broker nodes host the topic, they learn of its gaps through the change log.
            if await load_hosted_topics(connection, [key]):
                changes.topic_ids.add(key)
            await changes.finish()

        await self._database.write(work)
        self._signal.changed(CLUSTER)

    async def early_deletions(
        self, retention_ms: Mapping[KafkaUuid, int]
    ) -> Sequence[EarlyDeletion]:
        """Returns the offsets of segments that were deleted in the last day, well before their retention time."""
        values = {
            "topic_ids": list(map(to_uuid, retention_ms)),
            "retention_ms": list(retention_ms.values()),
        }
        return await self._database.fetch(_EARLY_DELETIONS, values)

    async def future_segments(self) -> Sequence[FutureSegments]:
        return [
            FutureSegments(
                str(row.topic_id), row.partition, row.start_offset, row.end_offset, row.timestamp_ms
            )
            for row in await self._database.fetch(_FUTURE_SEGMENTS)
        ]

    async def known_bounds(
        self, topic: str, topic_ids: Sequence[KafkaUuid] = ()
    ) -> AsyncIterator[Sequence[StoredBounds]]:
        """Yields pages of the log bounds that were last recorded, for the given topics or for all."""
        ids = list(map(to_uuid, topic_ids))
        listing, last = partial(log_bounds.list_bounds, topic=topic, topic_ids=ids), None
        while page := await self._database.read(partial(listing, after=last)):
            yield page
            if len(page) < log_bounds.PAGE:
                return
            last = page[-1]

    async def record_bounds(self, bounds: Sequence[StoredBounds]) -> Sequence[StoredBounds]:
        return await self._database.write(partial(log_bounds.record_bounds, bounds=bounds))

    async def declare_starts(self, starts: Sequence[DeclaredStart]) -> None:
        await self._database.write(partial(log_bounds.declare_starts, starts=starts))
        await self._fates.declare(starts)

    async def accept(
        self, topic_id: KafkaUuid, gaps: Sequence[Gap], moved_partitions: Collection[int] = ()
    ) -> None:
        """Accepts a topic's lost records as final, by recording its `gaps` as accepted.

        The audit also records a loss when a log's start or end moves unexpectedly. Those losses are
        accepted for the partitions in `moved_partitions`, without becoming gaps. The obsolete gaps
        of all topics are deleted as well.

        For a topic that was restored from the trash for Apache Kafka, only `gaps` are recorded.

        Raises:
            RemoteResourceNotFoundError: No topic has this id.
            InvalidRequestError: A gap is empty, has a negative offset, or names no partition of the
                topic.
        """
        key, accepted = to_uuid(topic_id), [gap._replace(accepted=True) for gap in gaps]

        async def work(connection: AsyncConnection) -> None:
            changes = await change_log.begin(connection)
            await check_not_recovering(connection)
            if not (topics := await load_hosted_topics(connection, [key])):
                # No broker node hosts the topic.
                if await connection.scalar(_IS_RESTORED_FOR_KAFKA, {"topic_id": key}):
                    _check_offsets(gaps)
                    await record_gaps(connection, key, accepted)
                    return
                raise RemoteResourceNotFoundError(
                    f"no topic has the id {topic_id}", reason=ErrorReason.TOPIC_NOT_FOUND
                )
            for gap in gaps:
                if not (
                    0 <= gap.start_offset < gap.end_offset and topics[0].partition(gap.partition)
                ):
                    raise InvalidRequestError(
                        f"{topics[0].name} has no offsets {offsets_text(gap.offsets)} in partition {gap.partition}"
                    )
            # Delete the accepted gaps that retention has passed, and the gaps of erased topics.
            await connection.execute(_FORGET)
            await record_gaps(connection, key, accepted)
            await log_bounds.accept_losses(connection, key, moved_partitions)
            changes.topic_ids.add(key)
            await changes.finish()

        await self._database.write(work)
        self._signal.changed(CLUSTER)


def _check_offsets(gaps: Sequence[Gap]) -> None:
    for gap in gaps:
        if gap.partition < 0 or not 0 <= gap.start_offset < gap.end_offset:
            raise InvalidRequestError(
                f"no topic has offsets {offsets_text(gap.offsets)} in partition {gap.partition}"
            )


async def record_gaps(
    connection: AsyncConnection, topic_id: uuid.UUID, gaps: Sequence[Gap], found: Sequence[Gap] = ()
) -> None:
    """Merges `gaps` with a topic's recorded gaps, and removes the `found` offsets from the result.

    Accepted gaps are never removed, and stay accepted. Idempotent.
    """
    if not (partitions := {gap.partition for gap in (*gaps, *found)}):
        return
    # The partitions' rows are read by deleting them, and the merged gaps are inserted anew.
    deletion = delete(offset_gap).where(
        offset_gap.c.topic_id == topic_id, offset_gap.c.partition.in_(partitions)
    )
    recorded = [
        row.gap for row in await Query(GapRow, deletion.returning(offset_gap)).rows(connection)
    ]
    ranges = defaultdict(list)  # By partition, and by whether the gap is accepted.
    for gap in (*recorded, *gaps):
        ranges[gap.partition, gap.accepted].append(gap.offsets)
    result = []
    for partition in partitions:
        accepted = merged(ranges[partition, True])
        result += [
            Gap(partition, offsets.start, offsets.stop, accepted=True) for offsets in accepted
        ]
        accepted_or_found = [
            *accepted,
            *(gap.offsets for gap in found if gap.partition == partition),
        ]
        result += [
            Gap(partition, offsets.start, offsets.stop)
            for offsets in without(ranges[partition, False], accepted_or_found)
        ]
    if result:
        await connection.execute(
            insert(offset_gap), [gap._asdict() | {"topic_id": topic_id} for gap in result]
        )
