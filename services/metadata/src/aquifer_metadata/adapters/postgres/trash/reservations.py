"""Reserves the topics that receive segments from the trash."""

import json
import uuid
from typing import Final

from aquifer.metadata.v1.trash_service_pb2 import ReserveRestoredTopicResponse
from aquifer_core.cluster_metadata.metadata_topic import wrong_backend
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.config.declared import configs_to_store
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE
from aquifer_core.errors import (
    AlreadyExistsError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import KafkaUuid
from sqlalchemy import select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, load_brokers, to_uuid
from aquifer_metadata.adapters.postgres.read_replica.guards import check_topics_writable
from aquifer_metadata.adapters.postgres.read_replica.source import KAFKA_TOPICS
from aquifer_metadata.adapters.postgres.remote_log.ownership import STATE_IN_USE
from aquifer_metadata.adapters.postgres.tables import topic
from aquifer_metadata.domain import stateless
from aquifer_metadata.domain.topic_names import check_new_name, check_topic_name, collision_name

_CONFIGS: Final = {
    REMOTE_STORAGE_ENABLE: "true",
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "retention.bytes": "-1",
    # A default for remote segments would override the two limits.
    EXPIRATION_PAUSED: "true",
}

# A rebuilt database has forgotten the owners of deleted topics. Without broker nodes, its only Apache Kafka cluster has them.
_KAFKA_CLUSTER: Final = text("""
SELECT coalesce((SELECT cluster_id FROM kafka_topic WHERE topic_id = :source), (
  SELECT min(cluster_id) FROM kafka_broker WHERE NOT EXISTS (SELECT FROM broker) AND NOT EXISTS (SELECT FROM topic)
  HAVING count(DISTINCT cluster_id) = 1))
""")
# A topic that has been served is never used again, because that could move its log start.
_FOR_KAFKA: Final = text("""
WITH known AS (
  SELECT topic_id FROM kafka_topic k WHERE restored_from = :source AND restored_name = :name
    AND (topic_id IN (SELECT unserved_id FROM trash_request) OR NOT EXISTS (SELECT FROM remote_log_partition WHERE topic_id = k.topic_id))),
added AS (
  INSERT INTO kafka_topic (topic_id, cluster_id, restored_from, restored_name)
  SELECT :topic_id, :cluster_id, :source, :name WHERE NOT EXISTS (SELECT FROM known) RETURNING topic_id)
SELECT topic_id FROM known UNION ALL SELECT topic_id FROM added
""")
_FOR_NODES: Final = text(f"""
WITH known AS (
  UPDATE deleted_topic SET kept_until_ms = greatest(kept_until_ms, {DATABASE_NOW_MS} + :grace_ms),
    partitions = CASE WHEN jsonb_array_length(partitions) < :count THEN CAST(:partitions AS jsonb) ELSE partitions END
  WHERE restored_from = :source AND name = :name RETURNING topic_id),
added AS (
  INSERT INTO deleted_topic (topic_id, name, configs, partitions, group_offsets, share_states, deleted_ms, kept_until_ms, restored_from)
  SELECT :topic_id, :name, CAST(:configs AS jsonb), CAST(:partitions AS jsonb), '[]', '[]', {DATABASE_NOW_MS},
    {DATABASE_NOW_MS} + :grace_ms, :source
  WHERE NOT EXISTS (SELECT FROM known) RETURNING topic_id)
SELECT topic_id FROM known UNION ALL SELECT topic_id FROM added
""")
_RESERVED_FOR: Final = text("""
SELECT restored_from FROM deleted_topic WHERE name = :name AND restored_from IS NOT NULL
UNION ALL SELECT restored_from FROM kafka_topic WHERE restored_name = :name LIMIT 1
""")
IS_RESERVED: Final = text("""
SELECT EXISTS (SELECT FROM deleted_topic WHERE topic_id = :topic_id AND restored_from IS NOT NULL)
  OR EXISTS (SELECT FROM kafka_topic WHERE topic_id = :topic_id AND restored_from IS NOT NULL)
""")
_HAS_NODES: Final = text(
    "SELECT removed_broker_epoch > 0 OR EXISTS (SELECT FROM broker) OR EXISTS (SELECT FROM topic) FROM cluster"
)
_SOURCE_PARTITIONS: Final = text("""
SELECT greatest(0, (SELECT max(partition) + 1 FROM topic_partition WHERE topic_id = :source),
  (SELECT max(partition) + 1 FROM remote_log_partition WHERE topic_id = :source))
""")


async def reserve(
    connection: AsyncConnection,
    name: str,
    source: uuid.UUID | None,
    *,
    partitions: int,
    max_partitions: int,
    grace_ms: int,
) -> ReserveRestoredTopicResponse:
    """Reserves a topic id for the segments of `source`; see `ReserveRestoredTopic`. The caller holds the cluster's lock."""
    check_topic_name(name)
    check_new_name(NewTopic(name=name))
    await check_topics_writable(connection)
    if not (source := source or await connection.scalar(_RESERVED_FOR, {"name": name})):
        raise RemoteResourceNotFoundError(
            f"no restore has reserved the name {name!r}", reason=ErrorReason.TOPIC_NOT_FOUND
        )
    reserved = ReserveRestoredTopicResponse(source_topic_id=str(from_uuid(source)))
    values = {"name": name, "source": source, "topic_id": to_uuid(KafkaUuid.random())}
    if cluster_id := await connection.scalar(_KAFKA_CLUSTER, values):
        served = await connection.execute(KAFKA_TOPICS, {"cluster_id": cluster_id})
        _refuse_taken(next((row.name for row in served if row.name == name), None))
        topic_id = await connection.scalar(_FOR_KAFKA, values | {"cluster_id": cluster_id})
        reserved.topic_id, reserved.kafka_cluster_id = str(from_uuid(topic_id)), cluster_id
        return reserved
    if await connection.scalar(STATE_IN_USE):
        raise wrong_backend(
            "restoring segments needs their metadata in PostgreSQL, but the cluster uses the metadata topic;"
            " move it with `aquifer metadata import --bootstrap-server HOST:PORT`"
        )
    query = select(topic.c.name).where(topic.c.collision_name == collision_name(name))
    _refuse_taken(await connection.scalar(query))
    if not await connection.scalar(_HAS_NODES):
        raise PreconditionError(
            "nothing could serve the segments, so they stay in the trash: no broker node has registered, and no Apache Kafka"
            " cluster is known to own them. If Kafka keeps its segment metadata itself, start a broker node and repeat"
        )
    count = max(partitions, await connection.scalar(_SOURCE_PARTITIONS, values))
    if not 0 < count <= max_partitions:
        raise InvalidRequestError(
            f"number of partitions of topic {name!r}: {count} is not between 1 and {max_partitions}",
            reason=ErrorReason.INVALID_PARTITIONS,
        )
    configs = configs_to_store(
        stateless.with_default_mode(_CONFIGS, await load_brokers(connection))
    )
    shape = {"configs": json.dumps(configs), "partitions": json.dumps([{}] * count), "count": count}
    topic_id = await connection.scalar(_FOR_NODES, values | shape | {"grace_ms": grace_ms})
    reserved.topic_id = str(from_uuid(topic_id))
    return reserved


def _refuse_taken(name: str | None) -> None:
    if name:
        raise AlreadyExistsError(
            f"topic {name!r} exists; choose another name", metadata={"topic": name}
        )
