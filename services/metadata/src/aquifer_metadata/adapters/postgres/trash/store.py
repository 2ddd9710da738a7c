"""`TrashStore` on PostgreSQL."""

import json
import uuid
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final

import structlog
from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer_core.cluster_metadata._trash import Disposal
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_coordinated
from aquifer_core.errors import InvalidRequestError, PreconditionError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import Row, delete, exists, func, select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import (
    DATABASE_NOW_MS,
    make_due,
    remove_partitions,
)
from aquifer_metadata.adapters.postgres.cluster.new_partitions import (
    PartitionFactory,
    TopicDefaults,
)
from aquifer_metadata.adapters.postgres.cluster.older_processes import may_hide_topics
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, has_id_of, to_uuid
from aquifer_metadata.adapters.postgres.engine.change_signal import (
    CLUSTER,
    ChangeSignal,
    partition_signal,
)
from aquifer_metadata.adapters.postgres.engine.database import Database, Work
from aquifer_metadata.adapters.postgres.hosted_topics import IS_HIDDEN
from aquifer_metadata.adapters.postgres.recovery.appended_segments import append_finished
from aquifer_metadata.adapters.postgres.recovery.state import (
    check_not_recovering,
    load_state,
    save_state,
)
from aquifer_metadata.adapters.postgres.remote_log.deletions import mark_topic
from aquifer_metadata.adapters.postgres.remote_log.fates import FATE_COLUMNS, FATE_JOINS, Fates
from aquifer_metadata.adapters.postgres.remote_log.rows import segment_uuid
from aquifer_metadata.adapters.postgres.tables import (
    cluster,
    deleted_topic,
    remote_log_partition,
    topic,
)
from aquifer_metadata.adapters.postgres.trash import restoring
from aquifer_metadata.adapters.postgres.trash.kept_starts import uncompacted_for_ms
from aquifer_metadata.adapters.postgres.trash.reservations import IS_RESERVED, reserve
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED
from aquifer_metadata.domain import trash
from aquifer_metadata.domain.trash import DeletedSegment, TrashPolicy

logger = structlog.get_logger(__name__)

_PAGE: Final = 500
_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_DELETING: Final = int(RemoteLogSegmentState.DELETE_SEGMENT_STARTED)
_OWN: Final = "x.topic_id = q.topic_id AND x.partition = q.partition"
_SEGMENTS: Final = text(f"""
SELECT c.cluster_id, {FATE_COLUMNS}, e.reason, g.start_offset AS first_offset, g.end_offset,
  coalesce(e.from_state = {RemoteLogSegmentState.COPY_SEGMENT_STARTED:d} AND e.reason NOT LIKE 'rebuilt %', false) AS is_failed_copy,
  t.topic_id IS NULL AND p.delete_state IS NOT NULL
    AND NOT EXISTS (SELECT FROM deleted_topic WHERE topic_id = q.topic_id)
    AND NOT EXISTS (SELECT FROM kafka_topic WHERE topic_id = q.topic_id) AS is_released,
  {uncompacted_for_ms("t.configs", f"{_OWN} AND (state = {_FINISHED} OR segment_id = q.segment_id)")} AS uncompacted_for_ms
FROM cluster c CROSS JOIN unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:segment_ids AS uuid[]))
  WITH ORDINALITY AS q (topic_id, partition, segment_id, place)
{FATE_JOINS}
LEFT JOIN remote_log_segment g ON g.segment_id = q.segment_id
LEFT JOIN LATERAL (
  SELECT reason, from_state FROM remote_log_segment_event
  WHERE segment_id = q.segment_id AND to_state = {_DELETING} ORDER BY sequence LIMIT 1) e ON true
ORDER BY place
""")
_TOPICS: Final = text(f"""
SELECT topic_id, restored_from, name, jsonb_array_length(partitions) + (SELECT count(*) FROM topic_partition p WHERE p.topic_id = d.topic_id) AS partitions,
  CASE WHEN :with_sizes THEN (SELECT count(DISTINCT each ->> 'group_id') FROM jsonb_array_elements(group_offsets) each) ELSE 0 END AS groups,
  deleted_ms, kept_until_ms, sizes.*, CASE WHEN :with_sizes THEN (
    SELECT coalesce(sum(greatest(0, greatest(b.end_offset, l.end_offset) - greatest(b.start_offset, l.log_start_offset))), 0)::bigint
    FROM (SELECT * FROM coordinated_log WHERE topic_id = d.topic_id) l FULL JOIN (
      SELECT * FROM partition_bounds WHERE topic_id = d.topic_id UNION ALL
      SELECT (jsonb_populate_record(NULL::partition_bounds, p -> 'bounds')).* FROM jsonb_array_elements(partitions) p
      WHERE jsonb_typeof(p -> 'bounds') = 'object') b USING (partition)) ELSE 0 END AS offsets
FROM deleted_topic d, LATERAL (
  SELECT count(*) AS segments, coalesce(sum(segment_size_bytes), 0)::bigint AS size_bytes FROM remote_log_segment s
  WHERE :with_sizes AND s.topic_id = d.topic_id AND state = {_FINISHED}) sizes
WHERE topic_id > :after AND :name IN (name, '') AND NOT EXISTS (SELECT FROM topic t WHERE t.topic_id = d.topic_id)
ORDER BY topic_id LIMIT {_PAGE}
""")
_FATES: Final = text("""
SELECT id, EXISTS (SELECT FROM deleted_topic WHERE topic_id = id) AS is_kept FROM unnest(CAST(:topic_ids AS uuid[])) id
WHERE NOT EXISTS (SELECT FROM topic WHERE topic_id = id)
""")
# A row of a topic that exists is left by release 0.4.0 or earlier, or by a rebuild that has found the topic alive.
_DUE: Final = text(f"""
SELECT topic_id FROM deleted_topic d WHERE NOT {DELETION_SUSPENDED}
  AND (kept_until_ms <= least(:now_ms, {DATABASE_NOW_MS}) OR EXISTS (SELECT FROM topic t WHERE t.topic_id = d.topic_id))
LIMIT {_PAGE}
""")
_SAVED: Final = text(f"""
SELECT topic_id FROM deleted_topic WHERE NOT ({IS_HIDDEN}) AND restored_from IS NULL AND NOT {DELETION_SUSPENDED} ORDER BY topic_id
""")
_UNCOMPACTED: Final = text(
    f"""SELECT {uncompacted_for_ms("CAST(:configs AS jsonb)", f"topic_id = :topic_id AND state = {_FINISHED}")}"""
)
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
        self._fates = Fates(database, policy, clock)
        self._clock = clock
        self._trace_id = trace_id
        self._defaults = defaults
        self._hide_at_s: dict[uuid.UUID, float] = {}

    async def describe(
        self, name: str, topic_id: KafkaUuid | None, configs: Mapping[str, str]
    ) -> pb.DescribeTrashResponse:
        state = await self._database.read(self._state)
        if not name:
            return state
        rules = self._policy.rules(by_default=state.is_on_by_default)
        values = {"topic_id": topic_id and to_uuid(topic_id), "configs": json.dumps(configs)}
        waited_ms = await self._database.scalar(_UNCOMPACTED, values)
        oldest = DeletedSegment(topic=name, configs=configs, uncompacted_for_ms=waited_ms or 0)
        state.topic_keep_ms = rules.grace_ms_of(name, configs)
        state.records_keep_ms = trash.keep_ms(oldest, rules)
        return state

    async def disposals(self, segment_ids: Sequence[RemoteLogSegmentId]) -> list[Disposal]:
        partitions = [segment_id.topic_id_partition for segment_id in segment_ids]
        values = {
            "topic_ids": [to_uuid(partition.topic_id) for partition in partitions],
            "partitions": [partition.partition for partition in partitions],
            "segment_ids": list(map(segment_uuid, segment_ids)),
        }
        if len(rows := await self._database.rows(_SEGMENTS, values)) < len(segment_ids):
            raise change_log.not_initialized()
        return list(map(self._disposal, partitions, rows))

    async def deleted_topics(
        self, name: str, *, with_sizes: bool
    ) -> AsyncIterator[list[pb.DeletedTopic]]:
        values = {"name": name, "with_sizes": with_sizes, "after": uuid.UUID(int=0)}

        while rows := await self._database.rows(_TOPICS, values):
            yield [pb.DeletedTopic(**_with_ids_as_text(row._asdict())) for row in rows]
            if len(rows) < _PAGE:
                return
            values["after"] = rows[-1].topic_id

    async def fates(self, topic_ids: Collection[KafkaUuid]) -> dict[KafkaUuid, bool]:

        async def work(connection: AsyncConnection) -> dict[KafkaUuid, bool]:
            await check_not_recovering(connection)
            rows = await connection.execute(_FATES, {"topic_ids": list(map(to_uuid, topic_ids))})
            return {from_uuid(row.id): row.is_kept for row in rows}

        return await self._database.read(work)

    async def release(self, deleted_ms: Mapping[KafkaUuid, int | None]) -> None:
        deletions = [(to_uuid(topic_id), at_ms) for topic_id, at_ms in deleted_ms.items()]
        for start in range(0, len(deletions), _PAGE):
            await self._release(partial(_still_deleted, dict(deletions[start : start + _PAGE])))

    async def release_due(self) -> None:
        """Releases the topics whose grace period has ended by this clock and by the database's. Safe on several replicas at once."""
        while await self._database.read(self._due):
            await self._release(self._due)

    async def hide_saved(self) -> None:
        """Hides the topics that a rebuild or an earlier release has left saved, as soon as the cluster can host them."""
        saved = [row.topic_id for row in await self._database.rows(_SAVED)]
        self._hide_at_s = {key: self._hide_at_s.get(key, 0.0) for key in saved}
        if not saved or not await self._database.read(may_hide_topics):
            return
        for topic_id in saved:
            if (now_s := self._clock.monotonic_s()) < self._hide_at_s[topic_id]:
                continue
            self._hide_at_s[topic_id] = now_s + _HIDE_AGAIN_S
            try:
                await self._database.write_contended(partial(self._hide, topic_id))
            except (InvalidRequestError, PreconditionError) as error:
                logger.warning(
                    "deleted_topic_not_hosted",
                    topic_id=str(from_uuid(topic_id)),
                    error=error.message,
                )
            self._signal.changed(CLUSTER)

    async def _hide(self, topic_id: uuid.UUID, connection: AsyncConnection) -> None:
        changes = await change_log.begin(connection)
        await check_not_recovering(connection)
        kept = await restoring.find_kept(connection, topic_id)
        if kept is None or not kept.saved:
            return
        replicas = kept.replicas_among(await restoring.known_brokers(connection))
        # Empty logs would take the place of those on brokers that may return. Only a restore decides that.
        if is_coordinated(kept.configs) or all(replicas):
            partitions = await restoring.partitions_of(
                connection, kept, PartitionFactory(self._defaults)
            )
            now_ms, trace_id = self._clock.now_ms(), self._trace_id()
            await restoring.hide(changes, kept, partitions, now_ms=now_ms, trace_id=trace_id)
            await changes.finish()

    async def reserve(
        self, name: str, source: KafkaUuid | None, partitions: int
    ) -> pb.ReserveRestoredTopicResponse:
        work = partial(self.reserve_within, name=name, source=source, partitions=partitions)
        reserved = await self._database.write_contended(work)
        self._signal.changed(CLUSTER)
        return reserved

    async def reserve_within(
        self, connection: AsyncConnection, name: str, source: KafkaUuid | None, partitions: int
    ) -> pb.ReserveRestoredTopicResponse:
        """As `reserve`, in a larger transaction."""
        changes = await change_log.begin(connection)
        reserved = await reserve(
            connection,
            name,
            to_uuid(source) if source else None,
            partitions=partitions,
            max_partitions=self._defaults.max_partitions,
            grace_ms=max((await self._state(connection)).grace_ms, trash.DEFAULT_GRACE_MS),
        )
        await changes.finish(force=True)
        return reserved

    async def record_restored(self, segments: Sequence[RemoteLogSegmentMetadata]) -> bool:
        now_ms, trace_id, reason = self._clock.now_ms(), self._trace_id(), "restored from the trash"

        async def work(connection: AsyncConnection) -> bool:
            key = {"topic_id": to_uuid(segments[0].topic_id_partition.topic_id)}
            return bool(
                await connection.scalar(IS_RESERVED, key)
                and await append_finished(
                    connection, [segments], now_ms=now_ms, trace_id=trace_id, reason=reason
                )
            )

        if is_recorded := bool(segments) and await self._database.write(work):
            self._signal.changed(partition_signal(segments[0].topic_id_partition))
        return is_recorded

    def _disposal(self, partition: TopicIdPartition, row: Row[Any]) -> Disposal:
        rules = self._policy.rules(by_default=row.trash_by_default)
        is_known, now_ms = row.end_offset is not None, self._fates.earlier_ms(row)
        kept = self._fates.current(row)
        segment = DeletedSegment(
            topic=partition.topic,
            configs=row.configs,
            reason=row.reason,
            is_failed_copy=row.is_failed_copy,
            is_released=row.is_released,
            is_below_start=is_known and row.end_offset < row.confirmed_offset,
            uncompacted_for_ms=row.uncompacted_for_ms,
            owed_ms=kept.owed_ms(now_ms, row.first_offset, row.end_offset) if is_known else 0,
        )
        return Disposal(
            keep_ms=trash.keep_ms(segment, rules),
            reason=trash.reason_of(segment),
            cluster_id=row.cluster_id,
            grace_ms=rules.grace_ms or kept.owed_ms(now_ms, 0, kept.known_log_start),
            is_topic_erased=row.is_released,
        )

    async def _state(self, connection: AsyncConnection) -> pb.DescribeTrashResponse:
        query = select(cluster.c.cluster_id, cluster.c.trash_by_default)
        if (row := (await connection.execute(query)).one_or_none()) is None:
            raise change_log.not_initialized()
        rules = self._policy.rules(by_default=row.trash_by_default)
        return pb.DescribeTrashResponse(
            grace_ms=rules.grace_ms,
            is_chosen=self._policy.grace_ms is not None,
            cluster_id=row.cluster_id,
            is_on_by_default=row.trash_by_default,
            final_topics=rules.final_topics,
        )

    async def _due(self, connection: AsyncConnection) -> list[uuid.UUID]:
        return list(await connection.scalars(_DUE, {"now_ms": self._clock.now_ms()}))

    async def _release(self, choose: Work[list[uuid.UUID]]) -> None:
        """Releases the topics that are chosen once the cluster is locked."""

        async def work(connection: AsyncConnection) -> list[str]:
            changes = await change_log.begin(connection)
            chosen = await choose(connection)
            kept = deleted_topic.c
            is_live = exists().where(topic.c.topic_id == kept.topic_id).label("is_live")
            is_remote = exists().where(remote_log_partition.c.topic_id == kept.topic_id)
            taken = await connection.execute(
                delete(deleted_topic)
                .where(has_id_of(kept.topic_id, chosen))
                .returning(
                    kept.topic_id,
                    kept.name,
                    kept.restored_from,
                    func.jsonb_array_length(kept.partitions).label("partitions"),
                    kept.configs.has_key(REMOTE_STORAGE_ENABLE).label("is_tiered"),
                    is_live,
                    is_remote.label("is_remote"),
                )
            )
            gone = sorted((row for row in taken if not row.is_live), key=lambda row: row.topic_id)
            hidden = {row.topic_id: row.name for row in gone if not row.partitions}
            tiered = {row.topic_id for row in gone if row.is_tiered} & hidden.keys()
            await remove_partitions(
                changes, hidden, tiered, now_ms=self._clock.now_ms(), trace_id=self._trace_id()
            )
            for row in gone:
                # A rebuild or a restore may have recorded segments since the deletion, and an interrupted restore may have stored
                # some without recording them. The marks prove to a scrub and a rebuild that those are unwanted.
                if row.partitions and (row.is_remote or row.restored_from):
                    await mark_topic(
                        connection,
                        row.topic_id,
                        row.name,
                        tiered=False,
                        partitions=row.partitions if row.restored_from else 0,
                        now_ms=self._clock.now_ms(),
                        trace_id=self._trace_id(),
                    )
            if unrecorded := {row.topic_id for row in gone if row.restored_from}:
                # No row proves that those segments are gone, so these topics are never forgotten.
                state = await load_state(connection)
                state.excluded_topic_ids = sorted(unrecorded.union(state.excluded_topic_ids))
                await save_state(connection, state)
            await make_due(connection, [row.topic_id for row in gone])
            await changes.finish(force=bool(gone))
            return [row.name for row in gone]

        if names := await self._database.write_contended(work):
            logger.info("deleted_topics_released", topics=len(names), examples=names[:10])
            self._signal.changed(CLUSTER)


def _with_ids_as_text(row: Mapping[str, Any]) -> dict[str, Any]:
    return {key: str(from_uuid(e)) if isinstance(e, uuid.UUID) else e for key, e in row.items()}


async def _still_deleted(
    deleted_ms: Mapping[uuid.UUID, int | None], connection: AsyncConnection
) -> list[uuid.UUID]:
    kept = deleted_topic.c
    rows = await connection.execute(
        select(kept.topic_id, kept.deleted_ms).where(has_id_of(kept.topic_id, list(deleted_ms)))
    )
    return [row.topic_id for row in rows if deleted_ms[row.topic_id] in (None, row.deleted_ms)]
