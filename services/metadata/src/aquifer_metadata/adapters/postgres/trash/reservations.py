"""Reserves the topics that receive segments from the trash.

A restore moves the deleted records of a *source* topic into a new topic. Until the restore is
complete, that topic is only *reserved*. For broker nodes, the reservation is an entry of the trash;
for Apache Kafka, whose restored topics only read replicas serve, it is a row of `kafka_topic`.
"""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from aquifer.metadata.v1.trash_service_pb2 import ReserveRestoredTopicResponse as Reserved
from aquifer_core.cluster_metadata.metadata_topic import wrong_backend
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.config.declared import configs_to_store
from aquifer_core.config.protection import PROTECTED, is_protected
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE
from aquifer_core.errors import (
    AlreadyExistsError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata
from sqlalchemy import select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, load_brokers, to_uuid
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal, partition_signal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.read_replica.guards import check_topics_writable
from aquifer_metadata.adapters.postgres.read_replica.source import KAFKA_TOPICS
from aquifer_metadata.adapters.postgres.recovery.appended_segments import append_finished
from aquifer_metadata.adapters.postgres.remote_log.ownership import STATE_IN_USE
from aquifer_metadata.adapters.postgres.tables import topic
from aquifer_metadata.domain.stateless import with_default_mode
from aquifer_metadata.domain.topic_names import check_new_name, check_topic_name, collision_name
from aquifer_metadata.domain.trash import DEFAULT_GRACE_MS, TrashPolicy

_CONFIGS: Final = {
    REMOTE_STORAGE_ENABLE: "true",
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "retention.bytes": "-1",
    # A default for remote segments would override the two limits.
    EXPIRATION_PAUSED: "true",
}

# A rebuilt database has forgotten the owners of deleted topics. Without broker nodes, its only
# Apache Kafka cluster has them.
_KAFKA_CLUSTER: Final = text("""
SELECT coalesce((SELECT cluster_id FROM kafka_topic WHERE topic_id = :source), (
  SELECT min(cluster_id) FROM kafka_broker WHERE NOT EXISTS (SELECT FROM broker) AND NOT EXISTS (SELECT FROM topic)
  HAVING count(DISTINCT cluster_id) = 1))
""")
# A topic that has been served is never used again, because that could move its log start.
_FOR_KAFKA: Final = text("""
WITH known AS (
  SELECT topic_id
  FROM kafka_topic k
  WHERE restored_from = :source
    AND restored_name = :name
    AND (
      topic_id IN (SELECT unserved_id FROM trash_request)
      OR NOT EXISTS (SELECT FROM remote_log_partition WHERE topic_id = k.topic_id))),
added AS (
  INSERT INTO kafka_topic (topic_id, cluster_id, restored_from, restored_name)
  SELECT :topic_id, :cluster_id, :source, :name
  WHERE NOT EXISTS (SELECT FROM known)
  RETURNING topic_id)
SELECT topic_id FROM known
UNION ALL
SELECT topic_id FROM added
""")
_FOR_NODES: Final = text(f"""
WITH known AS (
  UPDATE deleted_topic
  SET kept_until_ms = greatest(kept_until_ms, {DATABASE_NOW_MS} + :grace_ms),
    partitions = CASE
      WHEN jsonb_array_length(partitions) < :count THEN CAST(:partitions AS jsonb)
      ELSE partitions
    END
  WHERE restored_from = :source AND name = :name
  RETURNING topic_id),
added AS (
  INSERT INTO deleted_topic (
    topic_id, name, configs, partitions, group_offsets, share_states, deleted_ms, kept_until_ms,
    restored_from)
  SELECT :topic_id, :name, CAST(:configs AS jsonb), CAST(:partitions AS jsonb), '[]', '[]',
    {DATABASE_NOW_MS}, {DATABASE_NOW_MS} + :grace_ms, :source
  WHERE NOT EXISTS (SELECT FROM known)
  RETURNING topic_id)
SELECT topic_id FROM known
UNION ALL
SELECT topic_id FROM added
""")
IS_RESERVED: Final = text("""
SELECT EXISTS (SELECT FROM deleted_topic WHERE topic_id = :topic_id AND restored_from IS NOT NULL)
  OR EXISTS (SELECT FROM kafka_topic WHERE topic_id = :topic_id AND restored_from IS NOT NULL)
""")
_HAS_NODES: Final = text(
    "SELECT removed_broker_epoch > 0 OR EXISTS (SELECT FROM broker) OR EXISTS (SELECT FROM topic) FROM cluster"
)
_SOURCE_CONFIGS: Final = text("""
SELECT configs FROM topic WHERE topic_id = :source UNION ALL SELECT configs FROM deleted_topic WHERE topic_id = :source
""")
_SOURCE_PARTITIONS: Final = text("""
SELECT greatest(0, (SELECT max(partition) + 1 FROM topic_partition WHERE topic_id = :source),
  (SELECT max(partition) + 1 FROM remote_log_partition WHERE topic_id = :source))
""")


class Reservation(NamedTuple):
    """The name of a new topic, the topic whose segments it gets, and its minimum number of partitions."""

    name: str
    source_topic_id: str
    partitions: int


@dataclass(frozen=True, slots=True)
class SqlReservations:
    """Implements `Reservations`."""

    database: Database
    signal: ChangeSignal
    policy: TrashPolicy
    max_partitions: int
    clock: Clock
    trace_id: Callable[[], str]

    async def reserve_within(self, asked: Reservation, connection: AsyncConnection) -> Reserved:
        """Reserves the id of a new topic that is to receive another topic's segments.

        It runs in the caller's transaction. A repeated call returns the same id.

        Raises:
            AlreadyExistsError: A topic has the new name.
        """
        check_topic_name(name := asked.name)
        check_new_name(NewTopic(name=name))
        changes = await change_log.begin(connection)
        await check_topics_writable(connection)
        source_id = to_uuid(KafkaUuid.parse(asked.source_topic_id))
        # The random id is used only if no earlier call has reserved one.
        values = {"name": name, "source": source_id, "topic_id": to_uuid(KafkaUuid.random())}
        if cluster_id := await connection.scalar(_KAFKA_CLUSTER, values):
            # The source topic belongs to this cluster of Apache Kafka.
            served = await KAFKA_TOPICS.rows(connection, {"cluster_id": cluster_id})
            _refuse_taken(next((row.name for row in served if row.name == name), None))
            topic_id = await connection.scalar(_FOR_KAFKA, values | {"cluster_id": cluster_id})
        else:
            topic_id = await self._for_nodes(connection, values, asked.partitions)
        await changes.finish(force=True)
        target, origin = str(from_uuid(topic_id)), str(from_uuid(source_id))
        return Reserved(topic_id=target, source_topic_id=origin, kafka_cluster_id=cluster_id)

    async def _for_nodes(
        self, connection: AsyncConnection, values: dict[str, Any], least: int
    ) -> Any:
        """Reserves a topic for broker nodes as an entry of the trash, and returns its id.

        `values` has the new topic's `name` and proposed `topic_id`, and the id of its `source`. The
        topic gets as many partitions as the source, but no fewer than `least`.
        """
        if await connection.scalar(STATE_IN_USE):
            raise wrong_backend(
                "restoring segments needs their metadata in PostgreSQL, but the cluster uses the metadata topic;"
                " move it with `aquifer metadata import --bootstrap-server HOST:PORT`"
            )
        query = select(topic.c.name).where(topic.c.collision_name == collision_name(values["name"]))
        _refuse_taken(await connection.scalar(query))
        if not await connection.scalar(_HAS_NODES):
            raise PreconditionError(
                "nothing could serve the segments, so they stay in the trash: no broker node has "
                "registered, and no Apache Kafka cluster is known to own them. If Kafka keeps its "
                "segment metadata itself, start a broker node and repeat"
            )
        count = max(least, await connection.scalar(_SOURCE_PARTITIONS, values))
        if not 0 < count <= self.max_partitions:
            raise InvalidRequestError(
                f"number of partitions of topic {values['name']!r}: {count} is not between 1 and {self.max_partitions}",
                reason=ErrorReason.INVALID_PARTITIONS,
            )
        configs = configs_to_store(with_default_mode(_CONFIGS, await load_brokers(connection)))
        if any(map(is_protected, await connection.scalars(_SOURCE_CONFIGS, values))):
            configs[PROTECTED] = "true"
        # A partition's saved state is empty, because it has never been on a broker.
        shape = {"configs": json.dumps(configs), "partitions": json.dumps([{}] * count)}
        # The entry stays in the trash for at least the default grace period.
        grace_ms = max(self.policy.grace_ms or 0, DEFAULT_GRACE_MS)
        values = values | shape | {"count": count, "grace_ms": grace_ms}
        return await connection.scalar(_FOR_NODES, values)

    async def record_restored(self, segments: Sequence[RemoteLogSegmentMetadata]) -> bool:
        """Records consecutive segments of one partition of a reserved topic as finished.

        Returns False if the topic is not reserved, or if the segments do not continue the
        partition.
        """
        where, reason = segments[0].topic_id_partition, "restored from the trash"
        append = partial(append_finished, now_ms=self.clock.now_ms(), trace_id=self.trace_id())

        async def work(connection: AsyncConnection) -> bool:
            is_reserved = await connection.scalar(
                IS_RESERVED, {"topic_id": to_uuid(where.topic_id)}
            )
            return bool(is_reserved and await append(connection, [segments], reason=reason))

        if is_recorded := await self.database.write(work):
            self.signal.changed(partition_signal(where))
        return is_recorded


def _refuse_taken(name: str | None) -> None:
    if name:
        cause = f"topic {name!r} exists; choose another name"
        raise AlreadyExistsError(cause, metadata={"topic": name})
