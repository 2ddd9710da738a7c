"""Prepares topics that are created under a *given id*: one that the request names.

After a rebuild or an undone deletion, such an id may already have remote segments, or logs in the
journal. The new topic must fit them, and its leader epochs must be higher than theirs.
"""

import uuid
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from aquifer_core.cluster_metadata.topology import NewTopic, PartitionInfo
from aquifer_core.config.definitions import refusal
from aquifer_core.config.topic import (
    DISKLESS_MODE,
    REMOTE_STORAGE_ENABLE,
    implied_configs,
    is_coordinated,
    is_true,
)
from aquifer_core.errors import (
    AlreadyExistsError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from sqlalchemy import select, text, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import has_id_of, to_uuid
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.tables import cluster, topic
from aquifer_metadata.domain.partitions import leadership

_MARKED: Final = RemotePartitionDeleteState.DELETE_PARTITION_MARKED
_RESERVED_IDS: Final = 100
"""Kafka reserves the ids whose upper half is 0 and whose lower half is below this."""


class _RemotePartitionRow(NamedTuple):
    """A remote partition, with the highest epoch of its leaders and its segments."""

    partition: int
    topic: str
    delete_state: int | None
    leader_epoch: int


# Same lock order as deletions and leader changes.
_LOCK_REMOTE_PARTITIONS = Query(
    _RemotePartitionRow,
    text("""
    SELECT p.partition, p.topic, p.delete_state, greatest(p.highest_leader_epoch, (
      SELECT max(h.leader_epoch) FROM remote_log_epoch h
      WHERE h.topic_id = p.topic_id AND h.partition = p.partition)) AS leader_epoch
    FROM remote_log_partition p WHERE p.topic_id = :topic_id ORDER BY p.partition FOR UPDATE OF p
    """),
)

_LOGS = text("SELECT partition, leader_epoch FROM coordinated_log WHERE topic_id = :topic_id")
_WAS_LEFT_OUT = text("""
SELECT :topic_id = ANY (excluded_topic_ids) AND NOT EXISTS (SELECT FROM remote_log_segment WHERE topic_id = :topic_id)
FROM cluster_recovery
""")

_HAS_SEGMENTS = text(f"""
SELECT
  EXISTS (
    SELECT FROM remote_log_segment
    WHERE topic_id = :topic_id AND state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d})
  AND NOT EXISTS (SELECT FROM topic WHERE topic_id = :topic_id)
""")

_NOTE_EPOCHS = text("""
UPDATE cluster
SET deleted_leader_epoch = highest
FROM (
  SELECT max(leader_epoch) AS highest
  FROM topic_partition
  WHERE topic_id = ANY (CAST(:topic_ids AS uuid[]))) deleted
WHERE highest > deleted_leader_epoch
""")

_TAKE_BACK = text(f"""
WITH back AS (
  UPDATE remote_log_partition SET delete_state = NULL, delete_event_timestamp_ms = NULL, delete_broker_id = NULL,
    version = version + 1
  WHERE topic_id = :topic_id AND delete_state = {int(_MARKED)}
  RETURNING topic_id, partition, version)
INSERT INTO remote_log_segment_event (topic_id, partition, version, timestamp_ms, event_timestamp_ms, reason, trace_id)
SELECT topic_id, partition, version, :now_ms, :now_ms, 'topic created again', :trace_id FROM back
""")


async def with_tiering(connection: AsyncConnection, new: NewTopic) -> NewTopic:
    """Enables tiering for a topic whose id has remote segments, which it could not serve otherwise.

    Raises:
        InvalidConfigurationError: The request disables it.
    """
    is_tiered = is_true({**new.configs, **implied_configs(new.configs)}, REMOTE_STORAGE_ENABLE)
    if new.topic_id is None or is_tiered:
        return new
    if not await has_segments(connection, to_uuid(new.topic_id)):
        return new
    if (value := new.configs.get(REMOTE_STORAGE_ENABLE)) is not None:
        remedy = f"the records of topic id {new.topic_id} are in remote segments; set it to true"
        raise refusal(REMOTE_STORAGE_ENABLE, value, remedy)
    return replace(new, configs={**new.configs, REMOTE_STORAGE_ENABLE: "true"})


async def has_segments(connection: AsyncConnection, topic_id: uuid.UUID) -> bool:
    """Whether a topic that does not exist has finished remote segments."""
    return bool(await connection.scalar(_HAS_SEGMENTS, {"topic_id": topic_id}))


async def has_logs(connection: AsyncConnection, topic_id: uuid.UUID) -> bool:
    """Whether the journal has logs of a topic."""
    return (await connection.execute(_LOGS, {"topic_id": topic_id})).first() is not None


async def attached(
    connection: AsyncConnection, new: NewTopic, partitions: Sequence[PartitionInfo]
) -> tuple[PartitionInfo, ...]:
    """Returns the partitions of a topic with a given id, ready to continue the id's earlier data.

    Each partition gets a leader epoch above those of its remote segments and of its log in the
    journal. A partition with several replicas starts without a leader, so that the replicas' logs
    are compared first. The rows of the remote partitions stay locked until the transaction ends.

    Raises:
        AlreadyExistsError: another topic has the id.
        InvalidRequestError: the id is reserved, or its remote segments have another topic name or
            more partitions, or its logs have another mode or more partitions.
        PreconditionError: remote data of the topic is being or was deleted, or nothing tells where
            its logs ended.
    """
    assert new.topic_id is not None
    topic_id = to_uuid(new.topic_id)
    await _check_id_is_free(connection, new, topic_id)
    rows = await _LOCK_REMOTE_PARTITIONS.rows(connection, {"topic_id": topic_id})
    for row in rows:
        _check_remote_partition_fits(new, row, len(partitions))
    highest_epochs = {row.partition: row.leader_epoch for row in rows}
    journal_logs = (await connection.execute(_LOGS, {"topic_id": topic_id})).all()
    for number, leader_epoch in journal_logs:
        _check_log_fits(new, number, len(partitions))
        highest_epochs[number] = max(highest_epochs.get(number, -1), leader_epoch)
    lacks_journal_logs = is_coordinated(new.configs) and not journal_logs
    if lacks_journal_logs and await connection.scalar(_WAS_LEFT_OUT, {"topic_id": topic_id}):
        raise PreconditionError(
            f"topic id {new.topic_id} was deleted before the database was rebuilt, and its offsets"
            " would start at 0 again; create the topic under a new id",
            reason=ErrorReason.INVALID_PARTITION_TRANSITION,
            metadata={"from": "", "to": ""},
        )
    prepared: list[PartitionInfo] = []
    for recovering in map(leadership.recovering, partitions):
        first_unused_epoch = highest_epochs.get(recovering.partition, -1) + 1
        new_epoch = max(recovering.leader_epoch, first_unused_epoch)
        prepared.append(replace(recovering, leader_epoch=new_epoch))
    return tuple(prepared)


async def note_deleted(connection: AsyncConnection, topic_ids: Collection[uuid.UUID]) -> None:
    """Records the leader epochs of topics that are about to be deleted, for `above_deleted`."""
    await connection.execute(_NOTE_EPOCHS, {"topic_ids": list(topic_ids)})


async def note_given_ids(connection: AsyncConnection, topic_ids: Collection[uuid.UUID]) -> None:
    """Records that topics were created under given ids, so that partitions added later also get `above_deleted`."""
    if topic_ids:
        given = has_id_of(topic.c.topic_id, topic_ids)
        await connection.execute(update(topic).where(given).values(has_given_id=True))


async def has_given_id(connection: AsyncConnection, topic_id: uuid.UUID) -> bool:
    """Whether a topic was created under a given id."""
    query = select(topic.c.has_given_id).where(topic.c.topic_id == topic_id)
    return bool(await connection.scalar(query))


async def above_deleted(
    connection: AsyncConnection, partitions: Sequence[PartitionInfo]
) -> tuple[PartitionInfo, ...]:
    """Returns the new partitions with leader epochs above those of every deleted topic.

    Use it for a topic with a given id, because an erased topic may have had the same id.
    Transaction coordinators remember positions (leader epoch and offset) in the erased topic's
    logs. Higher epochs keep those positions from occurring in the new logs.
    """
    lowest = (await connection.execute(select(cluster.c.deleted_leader_epoch))).scalar_one() + 1
    return tuple(
        replace(partition, leader_epoch=max(partition.leader_epoch, lowest))
        for partition in partitions
    )


async def take_deletion_back(
    connection: AsyncConnection, topic_id: KafkaUuid, *, now_ms: int, trace_id: str
) -> None:
    """Unmarks the partitions of a topic whose deletion has not started."""
    values: dict[str, Any] = {"topic_id": to_uuid(topic_id), "now_ms": now_ms, "trace_id": trace_id}
    await connection.execute(_TAKE_BACK, values)


async def _check_id_is_free(
    connection: AsyncConnection, new: NewTopic, topic_id: uuid.UUID
) -> None:
    """Raises if the topic id is reserved by Kafka or belongs to an existing topic."""
    if topic_id.int < _RESERVED_IDS:
        raise _invalid(new, f"topic id {new.topic_id} is reserved")
    holder = await connection.scalar(select(topic.c.name).where(topic.c.topic_id == topic_id))
    if holder is not None:
        raise AlreadyExistsError(
            f"topic {holder!r} has the id {new.topic_id}",
            metadata={"topic": holder, "topicId": str(new.topic_id)},
        )


def _check_remote_partition_fits(new: NewTopic, row: _RemotePartitionRow, partitions: int) -> None:
    """Raises unless a new topic with this many `partitions` can take over a remote partition.

    The topic must have the same name and include the partition, whose deletion must not have
    started.
    """
    if row.topic != new.name:
        raise _invalid(
            new, f"remote segments of topic id {new.topic_id} were written as {row.topic!r}"
        )
    if row.partition >= partitions:
        raise InvalidRequestError(
            f"topic id {new.topic_id} has a remote partition {row.partition}; create enough"
            " partitions to include it",
            reason=ErrorReason.INVALID_PARTITIONS,
            metadata={"topic": new.name},
        )
    state = row.delete_state
    if state is not None and state != int(_MARKED):
        name = RemotePartitionDeleteState(state).name
        raise PreconditionError(
            f"remote data of {new.name!r} under this id is being or was deleted ({name}); create it under a new id",
            reason=ErrorReason.INVALID_PARTITION_TRANSITION,
            metadata={"from": name, "to": ""},
        )


def _check_log_fits(new: NewTopic, number: int, partitions: int) -> None:
    """Raises unless a new topic can take over the log that partition `number` has in the journal.

    The topic must be coordinated, and its count of `partitions` must include that partition.
    """
    if not is_coordinated(new.configs):
        raise refusal(
            DISKLESS_MODE,
            new.configs.get(DISKLESS_MODE, "leader"),
            f"the records of topic id {new.topic_id} are in the journal; create it with"
            f" diskless.enable=true and {DISKLESS_MODE}=coordinator",
        )
    if number >= partitions:
        raise InvalidRequestError(
            f"topic id {new.topic_id} has a partition {number} in the journal; create enough"
            " partitions to include it",
            reason=ErrorReason.INVALID_PARTITIONS,
            metadata={"topic": new.name},
        )


def _invalid(new: NewTopic, message: str) -> InvalidRequestError:
    return InvalidRequestError(
        message, reason=ErrorReason.INVALID_TOPIC, metadata={"topic": new.name}
    )
