"""Moves topics to the trash, and removes what is left of deleted ones.

A topic in the trash has a row in `deleted_topic`, with the offsets of its groups. It is normally
hidden: its partitions keep their rows, and brokers go on hosting them. Otherwise it is saved: its
row describes the partitions, and brokers only keep their logs. That is the form of the cluster
manifest, and it lasts until `trash.restoring` can hide the topic. Stored by 0.5.0: only saved
topics.
"""

import uuid
from collections.abc import Collection, Mapping
from typing import Final

from aquifer_core.config.topic import DISKLESS_MODE
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import delete, select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres import tables
from aquifer_metadata.adapters.postgres.cluster import known_topics
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import has_id_of, has_text_of
from aquifer_metadata.adapters.postgres.journal.release import keep_leader_epochs
from aquifer_metadata.adapters.postgres.remote_log.deletions import (
    date_finished_deletions,
    mark_topic,
)

DATABASE_NOW_MS: Final = "(extract(epoch FROM now()) * 1000)::bigint"
_IS_NAMED: Final = "topic_id = ANY (CAST(:topic_ids AS uuid[]))"
# The later of the two clocks counts, so that one which is behind cannot shorten the grace period.
# Stored by 0.4.0: the old row of a restored topic, which this one replaces.
_KEEP: Final = text(f"""
INSERT INTO deleted_topic (
  topic_id, name, configs, partitions, group_offsets, share_states, deleted_ms, kept_until_ms)
SELECT topic_id, name, configs, '[]',
  (SELECT coalesce(jsonb_agg(o), '[]')
   FROM group_offset o
   WHERE o.topic = t.name AND coalesce(o.topic_id, t.topic_id) = t.topic_id),
  (SELECT coalesce(jsonb_agg(s), '[]') FROM share_state s WHERE s.topic_id = t.topic_id),
  now_ms, now_ms + :grace_ms
FROM topic t, greatest(:now_ms, {DATABASE_NOW_MS}) now_ms
WHERE {_IS_NAMED}
ON CONFLICT (topic_id) DO UPDATE SET
  (name, configs, partitions, group_offsets, share_states, deleted_ms, kept_until_ms, restored_from)
  = (excluded.name, excluded.configs, excluded.partitions, excluded.group_offsets,
     excluded.share_states, excluded.deleted_ms, excluded.kept_until_ms, NULL)
""")
_BEGIN_EPOCHS: Final = text(f"""
UPDATE topic_partition
SET leader_epoch = leader_epoch + 1, partition_epoch = partition_epoch + 1, log_ends = '{{}}'
WHERE {_IS_NAMED}
""")
# Only a rebuild leaves the partitions of a saved topic unmarked.
_RESTORE_STARTS: Final = text("""
UPDATE remote_log_partition r
SET earliest_log_offset = greatest(earliest_log_offset, (kept ->> 'log_start_offset')::bigint)
FROM deleted_topic d, jsonb_array_elements(d.partitions) WITH ORDINALITY p (kept, number)
WHERE d.topic_id = :topic_id
  AND (r.topic_id, r.partition) = (d.topic_id, number - 1)
  AND r.delete_state IS NULL
""")
SAVED_ON: Final = f"""ARRAY(
  SELECT DISTINCT replica::int FROM jsonb_path_query(d.partitions, '$[*].replicas[*]') replica
  WHERE trim(d.configs ->> '{DISKLESS_MODE}') IS DISTINCT FROM 'coordinator' ORDER BY 1)"""
"""SQL for the brokers that have the logs of `d`, a row of `deleted_topic`, while it is saved."""
_FIRST_SAVED: Final = text(
    f"SELECT min(name) FROM deleted_topic d WHERE :broker_id = ANY ({SAVED_ON})"
)
_MAKE_DUE: Final = text(f"""
UPDATE remote_log_partition SET delete_event_timestamp_ms = 0
WHERE (topic_id, partition) IN (
  SELECT topic_id, partition FROM remote_log_partition
  WHERE {_IS_NAMED} AND delete_state = {RemotePartitionDeleteState.DELETE_PARTITION_MARKED:d}
  ORDER BY 1, 2 FOR UPDATE)
""")


async def keep(
    connection: AsyncConnection, topic_ids: Collection[uuid.UUID], *, now_ms: int, grace_ms: int
) -> None:
    """Puts topics in the trash, where brokers go on hosting them. Call it before `remove_names`."""
    if topic_ids:
        values = {"topic_ids": list(topic_ids), "now_ms": now_ms, "grace_ms": grace_ms}
        await connection.execute(_KEEP, values)
        await begin_epochs(connection, topic_ids)


async def begin_epochs(connection: AsyncConnection, topic_ids: Collection[uuid.UUID]) -> None:
    """Starts new leader epochs, because brokers close and reopen the logs of a topic that is hidden or revealed."""
    await connection.execute(_BEGIN_EPOCHS, {"topic_ids": list(topic_ids)})


async def remove_names(changes: ClusterTransaction, names: Mapping[uuid.UUID, str]) -> None:
    """Removes what clients see of topics: their rows, group offsets and share groups' state.

    `names` maps each topic's id to its name.
    """
    for statement in (
        delete(tables.topic).where(has_id_of(tables.topic.c.topic_id, names)),
        delete(tables.group_offset).where(has_text_of(tables.group_offset.c.topic, names.values())),
        delete(tables.share_state).where(has_id_of(tables.share_state.c.topic_id, names)),
    ):
        await changes.connection.execute(statement)
    changes.deleted_topic_ids.update(names)


async def remove_partitions(
    changes: ClusterTransaction,
    names: Mapping[uuid.UUID, str],
    tiered: Collection[uuid.UUID],
    *,
    now_ms: int,
    trace_id: str,
) -> None:
    """Removes the partitions of deleted topics, and marks their remote partitions for deletion.

    `names` maps each topic's id to its name. `tiered` has the topics whose configs say that they
    may have remote data. Those are marked even if the database has no remote partitions of them,
    because a first copy may be in progress.
    """
    if not names:
        return
    connection, remote_topic_id = changes.connection, tables.remote_log_partition.c.topic_id
    with_remote_partitions = await connection.scalars(
        select(remote_topic_id).where(has_id_of(remote_topic_id, names)).distinct()
    )
    marked = sorted({*tiered, *with_remote_partitions})
    for topic_id in marked:
        await mark_topic(
            connection,
            topic_id,
            names[topic_id],
            tiered=topic_id in tiered,
            now_ms=now_ms,
            trace_id=trace_id,
        )
    # Remote partitions that were deleted when tiering was disabled get this deletion's time.
    await date_finished_deletions(connection, marked, now_ms=now_ms)
    # Save the leader epochs, so that a topic created again under the same id starts above them.
    await keep_leader_epochs(connection, tiered)
    await known_topics.note_deleted(connection, names)
    for table in (tables.partition_bounds, tables.topic_partition):
        await connection.execute(delete(table).where(has_id_of(table.c.topic_id, names)))
    changes.deleted_topic_ids.update(names)


async def saved_on(connection: AsyncConnection, broker_id: int) -> str | None:
    """Returns the name of a saved topic that has a replica on a broker, if there is one."""
    name: str | None = await connection.scalar(_FIRST_SAVED, {"broker_id": broker_id})
    return name


async def restore_starts(connection: AsyncConnection, topic_id: uuid.UUID) -> None:
    """Gives a saved topic the log starts that a rebuild has lost, so that deleted records stay
    deleted. Call it before its logs start.
    """
    await connection.execute(_RESTORE_STARTS, {"topic_id": topic_id})


async def make_due(connection: AsyncConnection, topic_ids: Collection[uuid.UUID]) -> None:
    """Lets managers delete the marked partitions of topics that are not in the trash, however recent the marks are."""
    if topic_ids:
        await connection.execute(_MAKE_DUE, {"topic_ids": list(topic_ids)})
