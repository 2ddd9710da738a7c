"""Keeps deleted topics in the trash, and decides how long the trash keeps deleted segments.

A topic in the trash is *hidden* if brokers still host its partitions, and *saved* if only its row
in `deleted_topic` describes them. To *release* a topic is to take it out of the trash for good, so
that its data is deleted. A *disposal* tells a storage service whether to erase a deleted segment,
or for how long to keep it.
"""

import json
import uuid
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from dataclasses import asdict
from functools import partial
from typing import Any, Final, NamedTuple

import structlog
from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer_core.cluster_metadata.trash import Disposal
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_coordinated
from aquifer_core.errors import InvalidRequestError, PreconditionError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import (
    DATABASE_NOW_MS,
    SAVED_ON,
    make_due,
    remove_partitions,
)
from aquifer_metadata.adapters.postgres.cluster.new_partitions import (
    PartitionFactory,
    TopicDefaults,
)
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, to_uuid
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.hosted_topics import IS_HIDDEN
from aquifer_metadata.adapters.postgres.recovery.state import (
    check_not_recovering,
    load_state,
    save_state,
)
from aquifer_metadata.adapters.postgres.remote_log.deletions import mark_topic
from aquifer_metadata.adapters.postgres.remote_log.fates import (
    FATE_COLUMNS,
    FATE_JOINS,
    FateRow,
    Fates,
)
from aquifer_metadata.adapters.postgres.remote_log.rows import segment_uuid
from aquifer_metadata.adapters.postgres.trash import restoring
from aquifer_metadata.adapters.postgres.trash.kept_starts import uncompacted_for_ms
from aquifer_metadata.adapters.postgres.trash.untiered import IS_FAILED_COPY
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED
from aquifer_metadata.domain import trash
from aquifer_metadata.domain.trash import DeletedSegment, TrashPolicy

logger = structlog.get_logger(__name__)

_PAGE: Final = 500
_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_OWN: Final = "x.topic_id = q.topic_id AND x.partition = q.partition"


class _SegmentOffsets(NamedTuple):
    first_offset: int
    end_offset: int


class _DisposalRow(NamedTuple):
    """What decides how long the trash keeps a deleted segment.

    Attributes:
        reason: The reason of the event that has started the deletion, if there is one.
        offsets: None if the database does not have the segment.
        is_released: The segment's topic is deleted and no longer in the trash.
    """

    cluster_id: str
    fate: FateRow
    reason: str | None
    offsets: _SegmentOffsets | None
    is_failed_copy: bool
    is_released: bool
    uncompacted_for_ms: int


_SEGMENTS: Final = Query(
    _DisposalRow,
    text(f"""
    SELECT c.cluster_id, {FATE_COLUMNS}, e.reason, g.start_offset AS first_offset, g.end_offset,
      coalesce({IS_FAILED_COPY}, false) AS is_failed_copy,
      t.topic_id IS NULL
        AND p.delete_state IS NOT NULL
        AND NOT EXISTS (SELECT FROM deleted_topic WHERE topic_id = q.topic_id)
        AND NOT EXISTS (SELECT FROM kafka_topic WHERE topic_id = q.topic_id) AS is_released,
      {uncompacted_for_ms("t.configs", f"{_OWN} AND (state = {_FINISHED} OR segment_id = q.segment_id)")}
        AS uncompacted_for_ms
    FROM cluster c
    CROSS JOIN unnest(
        CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:segment_ids AS uuid[]))
      WITH ORDINALITY AS q (topic_id, partition, segment_id, place)
    {FATE_JOINS}
    LEFT JOIN remote_log_segment g ON g.segment_id = q.segment_id
    LEFT JOIN LATERAL (
      SELECT reason, from_state
      FROM remote_log_segment_event
      WHERE segment_id = q.segment_id AND to_state = {RemoteLogSegmentState.DELETE_SEGMENT_STARTED:d}
      ORDER BY sequence LIMIT 1) e ON true
    ORDER BY place
    """),
)
# A log that was given up is offline at first, and then resumes after its tiered records.
_MISSING: Final = """
SELECT coalesce(
  sum(greatest(
    0,
    b.end_offset - greatest(
      b.start_offset,
      CASE
        WHEN p.offline_replicas @> p.replicas THEN (
          SELECT max(highest_offset) + 1
          FROM remote_log_epoch x
          WHERE (x.topic_id, x.partition) = (p.topic_id, p.partition))
        WHEN (p.resumed_at -> 0 ->> 0)::int > b.leader_epoch THEN (p.resumed_at -> 0 ->> 1)::bigint
        ELSE b.end_offset
      END))),
  0)::bigint
FROM topic_partition p
JOIN partition_bounds b USING (topic_id, partition)
WHERE topic_id = d.topic_id AND NOT EXISTS (SELECT FROM coordinated_log WHERE topic_id = d.topic_id)
"""
_TOPICS: Final = text(f"""
SELECT topic_id, restored_from, name,
  jsonb_array_length(partitions)
    + (SELECT count(*) FROM topic_partition p WHERE p.topic_id = d.topic_id) AS partitions,
  CASE
    WHEN :with_sizes THEN (
      SELECT count(DISTINCT each ->> 'group_id') FROM jsonb_array_elements(group_offsets) each)
    ELSE 0
  END AS groups,
  deleted_ms, kept_until_ms, {SAVED_ON} AS saved_on, sizes.*, ({_MISSING}) AS missing_offsets,
  CASE
    WHEN :with_sizes THEN (
      SELECT coalesce(
        sum(greatest(
          0, greatest(b.end_offset, l.end_offset) - greatest(b.start_offset, l.log_start_offset))),
        0)::bigint
      FROM (SELECT * FROM coordinated_log WHERE topic_id = d.topic_id) l
      FULL JOIN (
        SELECT * FROM partition_bounds WHERE topic_id = d.topic_id
        UNION ALL
        SELECT (jsonb_populate_record(NULL::partition_bounds, p -> 'bounds')).*
        FROM jsonb_array_elements(partitions) p
        WHERE jsonb_typeof(p -> 'bounds') = 'object') b USING (partition))
    ELSE 0
  END AS offsets
FROM deleted_topic d,
  LATERAL (
    SELECT count(*) AS segments, coalesce(sum(segment_size_bytes), 0)::bigint AS size_bytes
    FROM remote_log_segment s
    WHERE :with_sizes AND s.topic_id = d.topic_id AND state = {_FINISHED}) sizes
WHERE topic_id > :after
  AND :name IN (name, '')
  AND NOT EXISTS (SELECT FROM topic t WHERE t.topic_id = d.topic_id)
ORDER BY topic_id LIMIT {_PAGE}
""")
_FATES: Final = text("""
SELECT id, EXISTS (SELECT FROM deleted_topic WHERE topic_id = id) AS is_kept FROM unnest(CAST(:topic_ids AS uuid[])) id
WHERE NOT EXISTS (SELECT FROM topic WHERE topic_id = id)
""")
# A rebuild that has found a topic alive leaves its row here. Stored by 0.4.0: the row of a restored topic.
_DUE: Final = f"""
SELECT topic_id FROM deleted_topic d WHERE NOT {DELETION_SUSPENDED}
  AND (kept_until_ms <= least(:now_ms, {DATABASE_NOW_MS}) OR EXISTS (SELECT FROM topic t WHERE t.topic_id = d.topic_id))
LIMIT {_PAGE}
"""
_NAMED: Final = """
SELECT topic_id FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:times AS bigint[])) q (topic_id, at_ms)
JOIN deleted_topic USING (topic_id) WHERE deleted_ms = coalesce(at_ms, deleted_ms)
"""
_RELEASE: Final = f"""
DELETE FROM deleted_topic d
WHERE topic_id IN ({{chosen}})
RETURNING topic_id, name, restored_from, jsonb_array_length(partitions) AS partitions,
  configs ? '{REMOTE_STORAGE_ENABLE}' AS is_tiered,
  EXISTS (SELECT FROM topic WHERE topic_id = d.topic_id) AS is_live,
  EXISTS (SELECT FROM remote_log_partition WHERE topic_id = d.topic_id) AS is_remote
"""
_SAVED: Final = text(f"""
SELECT topic_id
FROM deleted_topic
WHERE NOT ({IS_HIDDEN}) AND restored_from IS NULL AND NOT {DELETION_SUSPENDED}
ORDER BY topic_id
""")
_UNCOMPACTED: Final = text(
    f"""SELECT {uncompacted_for_ms("CAST(:configs AS jsonb)", f"topic_id = :topic_id AND state = {_FINISHED}")}"""
)
_CLUSTER: Final = text("""
SELECT cluster_id, NOT EXISTS (SELECT FROM remote_store) AS lacks_storage FROM cluster
""")
_HIDE_AGAIN_S: Final = 30.0


class SqlTrashStore:
    """Implements `TrashStore`."""

    def __init__(
        self,
        database: Database,
        signal: ChangeSignal,
        policy: TrashPolicy,
        *,
        clock: Clock,
        trace_id: Callable[[], str],
        defaults: TopicDefaults,
    ) -> None:
        self._database = database
        self._signal = signal
        self._policy = policy
        self._clock = clock
        self._trace_id = trace_id
        self._defaults = defaults
        # Computes each partition's kept start, with the grace periods of its deleted records.
        self._fates = Fates(database, policy, clock)
        # Id of a saved topic -> the monotonic time from which `hide_saved` may try it again.
        self._next_attempt_s: dict[uuid.UUID, float] = {}

    async def describe(
        self, name: str, topic_id: KafkaUuid | None, configs: Mapping[str, str]
    ) -> pb.DescribeTrashResponse:
        """Returns the trash's rules, and two times for the topic `name` unless `name` is empty.

        `topic_keep_ms` is how long the trash would keep the topic if it were deleted now.
        `records_keep_ms` is the least time for which the trash would keep deleted records of the
        topic; it is 0 without a storage service. Both assume that the topic has these `configs`.
        """
        if not (rows := await self._database.rows(_CLUSTER)):
            raise change_log.not_initialized()
        rules = self._policy.rules()
        response = pb.DescribeTrashResponse(**rows[0]._asdict(), **asdict(rules))
        if not name:
            return response
        values = {"topic_id": topic_id and to_uuid(topic_id), "configs": json.dumps(configs)}
        uncompacted_ms = await self._database.scalar(_UNCOMPACTED, values)
        # This stands for the topic's oldest segment, as if that segment were deleted now.
        oldest_segment = DeletedSegment(
            topic=name, configs=configs, uncompacted_for_ms=uncompacted_ms or 0
        )
        response.topic_keep_ms = rules.grace_ms_of(name, configs)
        response.records_keep_ms = (
            0 if response.lacks_storage else trash.keep_ms(oldest_segment, rules)
        )
        return response

    async def disposals(self, segment_ids: Sequence[RemoteLogSegmentId]) -> list[Disposal]:
        """Returns the disposal of each segment that a storage service is about to delete."""
        partitions = [segment_id.topic_id_partition for segment_id in segment_ids]
        values = {
            "topic_ids": [to_uuid(partition.topic_id) for partition in partitions],
            "partitions": [partition.partition for partition in partitions],
            "segment_ids": list(map(segment_uuid, segment_ids)),
        }
        # The query returns a row for every segment, unless the cluster's row is missing.
        if len(rows := await self._database.fetch(_SEGMENTS, values)) < len(segment_ids):
            raise change_log.not_initialized()
        return list(map(self._disposal, partitions, rows, strict=True))

    async def deleted_topics(
        self, name: str, *, with_sizes: bool
    ) -> AsyncIterator[list[pb.DeletedTopic]]:
        """Yields pages of the topics in the trash that have this name, or of all if the name is empty."""
        values = {"name": name, "with_sizes": with_sizes, "after": uuid.UUID(int=0)}
        while rows := await self._database.rows(_TOPICS, values):
            yield [pb.DeletedTopic(**_with_ids_as_text(row._asdict())) for row in rows]
            if len(rows) < _PAGE:
                return
            values["after"] = rows[-1].topic_id

    async def fates(self, topic_ids: Collection[KafkaUuid]) -> dict[KafkaUuid, bool]:
        """Returns whether each deleted topic among `topic_ids` is in the trash. Existing topics are left out."""

        async def work(connection: AsyncConnection) -> dict[KafkaUuid, bool]:
            await check_not_recovering(connection)
            rows = await connection.execute(_FATES, {"topic_ids": list(map(to_uuid, topic_ids))})
            return {from_uuid(row.id): row.is_kept for row in rows}

        return await self._database.read(work)

    async def release(self, deleted_ms: Mapping[KafkaUuid, int | None]) -> None:
        """Releases topics from the trash. A topic that comes with a time is released only if it was deleted then."""
        ids, times = list(map(to_uuid, deleted_ms)), list(deleted_ms.values())
        for page in (slice(start, start + _PAGE) for start in range(0, len(ids), _PAGE)):
            await self._release(_NAMED, {"topic_ids": ids[page], "times": times[page]})

    async def release_due(self) -> None:
        """Releases the topics whose grace period has ended by this clock and by the database's.

        Safe on several replicas at once.
        """
        while await self._database.rows(text(_DUE), values := {"now_ms": self._clock.now_ms()}):
            await self._release(_DUE, values)

    async def hide_saved(self) -> None:
        """Hides the topics that a rebuild has left saved, as soon as the cluster can host them.

        A saved topic is only a row in the trash. Hiding it gives its partitions to brokers again,
        while clients still do not see it. Each topic is tried at most once every `_HIDE_AGAIN_S`.

        Stored by 0.5.0: every topic in the trash.
        """
        saved = [row.topic_id for row in await self._database.rows(_SAVED)]
        self._next_attempt_s = {key: self._next_attempt_s.get(key, 0.0) for key in saved}
        for topic_id in saved:
            if (now_s := self._clock.monotonic_s()) < self._next_attempt_s[topic_id]:
                continue
            self._next_attempt_s[topic_id] = now_s + _HIDE_AGAIN_S
            try:
                await self._database.write_contended(partial(self._hide, topic_id))
            except (InvalidRequestError, PreconditionError) as error:
                named = str(from_uuid(topic_id))
                logger.warning("deleted_topic_not_hosted", topic_id=named, error=error.message)
            self._signal.changed(CLUSTER)

    async def _hide(self, topic_id: uuid.UUID, connection: AsyncConnection) -> None:
        """Turns one saved topic into a hidden topic, whose partitions brokers host.

        The topic stays saved unless it is coordinated, or each of its partitions has a replica on
        a broker that the cluster knows.
        """
        changes = await change_log.begin(connection)
        await check_not_recovering(connection)
        trashed = await restoring.find_kept(connection, topic_id)
        if trashed is None or not trashed.saved:
            return  # The topic has been released or hidden meanwhile.
        replicas_of_partitions = trashed.replicas_among(await restoring.known_brokers(connection))
        # A partition without a known replica would start with an empty log on other brokers,
        # although its own brokers may still return. Only an explicit restore may decide that.
        if is_coordinated(trashed.configs) or all(replicas_of_partitions):
            factory = PartitionFactory(self._defaults)
            partitions = await restoring.partitions_of(connection, trashed, factory)
            now_ms, trace_id = self._clock.now_ms(), self._trace_id()
            await restoring.hide(changes, trashed, partitions, now_ms=now_ms, trace_id=trace_id)
            await changes.finish()

    def _disposal(self, partition: TopicIdPartition, row: _DisposalRow) -> Disposal:
        """Decides how long the trash keeps one deleted segment, and for what reason.

        `row.fate` has the partition's configs and its confirmed log start. Records below the log
        start may have some of their grace period left, which is the time *owed* to them.
        """
        rules = self._policy.rules()
        fate, offsets = row.fate, row.offsets
        # `now_ms` is the earlier of this service's time and the database's.
        now_ms, kept_now = self._fates.earlier_ms(fate), self._fates.current(fate)
        segment = DeletedSegment(
            topic=partition.topic,
            configs=fate.configs,
            reason=row.reason,
            is_failed_copy=row.is_failed_copy,
            is_released=row.is_released,
            is_below_start=offsets is not None and offsets.end_offset < fate.confirmed_offset,
            uncompacted_for_ms=row.uncompacted_for_ms,
            owed_ms=kept_now.owed_ms(now_ms, offsets.first_offset, offsets.end_offset)
            if offsets
            else 0,
        )
        return Disposal(
            keep_ms=trash.keep_ms(segment, rules),
            reason=trash.reason_of(segment),
            cluster_id=row.cluster_id,
            # 0 tells storage that there is no trash. After the trash is switched off, that holds
            # only once no time is owed to any deleted record of the partition.
            grace_ms=rules.grace_ms or kept_now.owed_ms(now_ms, 0, kept_now.known_log_start),
            is_topic_erased=row.is_released,
        )

    async def _release(self, chosen: str, values: Mapping[str, object]) -> None:
        """Releases the topics that the SQL query `chosen` selects.

        One transaction, under the cluster's lock, deletes the topics' entries in the trash, removes
        the partitions of hidden topics, and marks the topics' remote partitions for immediate
        deletion. A topic that exists again (`is_live`) only loses its entry.
        """

        async def work(connection: AsyncConnection) -> list[str]:
            changes = await change_log.begin(connection)
            deleted_entries = await connection.execute(text(_RELEASE.format(chosen=chosen)), values)
            released = sorted(
                (row for row in deleted_entries if not row.is_live), key=lambda row: row.topic_id
            )
            # `row.partitions` counts the saved partitions, so it is 0 for a hidden topic.
            hidden = {row.topic_id: row.name for row in released if not row.partitions}
            tiered = {row.topic_id for row in released if row.is_tiered} & hidden.keys()
            now_ms, trace_id = self._clock.now_ms(), self._trace_id()
            await remove_partitions(changes, hidden, tiered, now_ms=now_ms, trace_id=trace_id)
            mark = partial(mark_topic, connection, tiered=False, now_ms=now_ms, trace_id=trace_id)
            for row in released:
                # The partitions of a saved topic are marked for deletion here. A rebuild or a
                # restore may have recorded segments since the topic was deleted. An interrupted
                # restore may even have stored segments without recording them. The marks tell a
                # scrub and a rebuild that these segments are unwanted. The marks also free the WAL
                # files of partitions that have no segment, and so have no row after a rebuild.
                partitions_to_mark = row.partitions if row.is_tiered or row.restored_from else 0
                if partitions_to_mark or (row.partitions and row.is_remote):
                    await mark(row.topic_id, row.name, partitions=partitions_to_mark)
            if reserved_ids := {row.topic_id for row in released if row.restored_from}:
                # No row proves that an interrupted restore's segments are gone, so the topics that
                # were reserved for a restore are never forgotten.
                state = await load_state(connection)
                state.excluded_topic_ids = sorted(reserved_ids.union(state.excluded_topic_ids))
                await save_state(connection, state)
            # Managers may delete the marked partitions at once, however recent the marks are.
            await make_due(connection, [row.topic_id for row in released])
            await changes.finish(force=bool(released))
            return [row.name for row in released]

        if names := await self._database.write_contended(work):
            logger.info("deleted_topics_released", topics=len(names), examples=names[:10])
            self._signal.changed(CLUSTER)


def _with_ids_as_text(row: Mapping[str, Any]) -> dict[str, Any]:
    return {key: str(from_uuid(e)) if isinstance(e, uuid.UUID) else e for key, e in row.items()}
