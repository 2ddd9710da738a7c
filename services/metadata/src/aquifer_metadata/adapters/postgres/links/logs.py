"""Extends the logs of linked topics, and hands them over to the journal at their promotion.

A linked log consists only of remote segments, and its *extent* is the range of offsets that they
hold. A promotion has two steps: the *seal* ends the copying and starts the topic's logs in the
journal, and *opening* makes the topic writable.

In the functions here, `name` is the link's name, and `origin` has the trace id and the time that
the segment history records with a change.
"""

import uuid
from collections.abc import Mapping, Sequence
from typing import Any, Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.config.linked import LINKED, link_of
from aquifer_core.config.protection import PROTECTED, is_protected, protection_of
from aquifer_core.errors import ConcurrentUpdateError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.bounds import declare_starts
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import (
    from_uuid,
    has_id_of,
    load_topics,
    to_uuid,
    update_partitions,
)
from aquifer_metadata.adapters.postgres.journal.new_logs import start_logs
from aquifer_metadata.adapters.postgres.journal.shard_choice import ShardChooser
from aquifer_metadata.adapters.postgres.links.clients import adopt_offsets
from aquifer_metadata.adapters.postgres.links.rows import OwnTopic, own_topic
from aquifer_metadata.adapters.postgres.read_replica.source import load_ranges
from aquifer_metadata.adapters.postgres.remote_log import write_statements as statements
from aquifer_metadata.adapters.postgres.remote_log.fast_writes import (
    WRITE,
    finish_values,
    statement_values,
)
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    partition_key,
    segment_from_row,
    segment_uuid,
    segment_values,
)
from aquifer_metadata.adapters.postgres.remote_log.write_steps import apply_update, take_partition
from aquifer_metadata.adapters.postgres.tables import topic
from aquifer_metadata.domain.audit import DeclaredStart
from aquifer_metadata.domain.partitions import homes

_STARTED: Final = RemoteLogSegmentState.COPY_SEGMENT_STARTED
_FINISHED: Final = RemoteLogSegmentState.COPY_SEGMENT_FINISHED
_LOCK_TOPICS: Final = text("""
SELECT topic_id, name, configs FROM topic WHERE topic_id = ANY (CAST(:topic_ids AS uuid[])) ORDER BY topic_id FOR SHARE
""")
_LOCK_PARTITIONS: Final = text("""
SELECT 1 FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[])) k (topic_id, partition)
JOIN remote_log_partition p USING (topic_id, partition) ORDER BY topic_id, partition FOR NO KEY UPDATE OF p
""")
# As after a conversion, a log gets the epoch before its first home's. A batch that arrives before
# the home has written to the journal thus follows the copied epochs too.
_CONTINUE_EPOCHS: Final = text("""
UPDATE coordinated_log l SET leader_epoch = p.leader_epoch FROM topic_partition p
WHERE (l.topic_id, l.partition) = (p.topic_id, p.partition) AND l.topic_id = :topic_id
RETURNING l.partition, l.log_start_offset, l.end_offset
""")
# Without this, a group would skip the new records that take the offsets of those left behind.
_REWIND_GROUPS: Final = text("""
WITH shares AS (
  UPDATE share_state s
  SET start_offset = l.end_offset, ranges = '[]', token = 0
  FROM coordinated_log l
  WHERE l.topic_id = :topic_id
    AND (s.topic_id, s.partition) = (l.topic_id, l.partition)
    AND s.start_offset > l.end_offset)
UPDATE group_offset g
SET "offset" = l.end_offset, leader_epoch = -1
FROM coordinated_log l
WHERE l.topic_id = :topic_id
  AND (g.topic, g.partition) = (:topic, l.partition)
  AND g."offset" > l.end_offset
""")
# Retention deletes the segments before the first one that is within both limits.
_EXPIRING: Final = text(f"""
SELECT topic_id, sum(greatest(0, kept - greatest(first, earliest_log_offset)))::bigint AS offsets
FROM (
  SELECT topic_id, partition, min(start_offset) AS first,
    coalesce(min(start_offset) FILTER (WHERE is_young AND is_small), max(end_offset) + 1) AS kept
  FROM (
    SELECT topic_id, partition, start_offset, end_offset,
      retention_ms < 0
        OR max_timestamp_ms < 0
        OR max_timestamp_ms >= {DATABASE_NOW_MS} - retention_ms AS is_young,
      retention_bytes < 0
        OR retention_bytes > sum(segment_size_bytes) OVER later - segment_size_bytes AS is_small
    FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:ms AS bigint[]), CAST(:bytes AS bigint[]))
      t (topic_id, retention_ms, retention_bytes)
    JOIN remote_log_segment USING (topic_id)
    WHERE state = {_FINISHED:d}
    WINDOW later AS (PARTITION BY topic_id, partition ORDER BY start_offset DESC)) s
  GROUP BY 1, 2) p
JOIN remote_log_partition USING (topic_id, partition)
GROUP BY 1
""")


async def count_expiring(
    connection: AsyncConnection, topics: Sequence[pb.TopicRetention]
) -> dict[str, int]:
    """Counts the offsets that retention would delete now, by the id of each topic that has any."""
    values = {
        "topic_ids": [to_uuid(KafkaUuid.parse(one.topic_id)) for one in topics],
        "ms": [one.retention_ms for one in topics],
        "bytes": [one.retention_bytes for one in topics],
    }
    rows = await connection.execute(_EXPIRING, values)
    return {str(from_uuid(row.topic_id)): row.offsets for row in rows if row.offsets}


async def raise_start(
    connection: AsyncConnection,
    name: str,
    where: TopicIdPartition,
    offset: int,
    origin: Mapping[str, Any],
) -> None:
    """Raises a linked partition's log start offset to `offset`, unless it is that high already.

    Raises:
        ConcurrentUpdateError: The link does not copy the partition.
    """
    # Tell the audit that the rise is deliberate. This write comes before the lock on the topic,
    # because a topic's deletion takes the two locks in the same order.
    await declare_starts(connection, [DeclaredStart(where.topic_id, where.partition, offset)])
    await _lock_topics(connection, name, [where])
    version = (await take_partition(connection, where, None)).version
    [extent] = await _extents(connection, [where])
    if offset > extent.start_offset:
        values = {"offset": offset, "leader_epoch": extent.leader_epoch, "version": version}
        await connection.execute(
            statements.MOVE_EARLIEST, {**partition_key(where).values, **origin, **values}
        )


async def finish_segments(
    connection: AsyncConnection,
    name: str,
    updates: Sequence[RemoteLogSegmentMetadataUpdate],
    origin: Mapping[str, Any],
) -> None:
    """Marks copied segments as finished, which appends them to their linked partitions.

    `updates` may have one segment for each partition, and that segment must continue the
    partition's log. Segments that are already finished are skipped. One bulk statement normally
    finishes all the segments.

    Raises:
        ConcurrentUpdateError: The link does not copy a partition, or a segment was rolled back or
            does not continue its partition's log.
    """
    partitions = [update.segment_id.topic_id_partition for update in updates]
    await _lock_topics(connection, name, partitions)
    keys = {
        "topic_ids": [to_uuid(where.topic_id) for where in partitions],
        "partitions": [where.partition for where in partitions],
    }
    await connection.execute(_LOCK_PARTITIONS, keys)
    ids = {"segment_ids": [segment_uuid(update.segment_id) for update in updates]}
    found = await statements.FIND_ALL.rows(connection, ids)
    rows = {
        (from_uuid(row.topic_id), row.partition, row.segment.segment_id): row.segment
        for row in found
    }
    to_finish = []  # Each entry has an update, the updated segment, and its partition's epoch.
    for update, extent in zip(updates, await _extents(connection, partitions), strict=True):
        where = update.segment_id.topic_id_partition
        row = rows.get((where.topic_id, where.partition, segment_uuid(update.segment_id)))
        if row is None or row.state not in (_STARTED, _FINISHED):
            raise ConcurrentUpdateError(f"segment {update.segment_id.id} was rolled back")
        if row.state == _STARTED:
            segment = segment_from_row(where, row).with_update(update)
            _check_continues(segment, extent)
            to_finish.append((update, segment, extent.leader_epoch))
    writes = [
        {**finish_values(update), **origin, "leader_epoch": epoch} for update, _, epoch in to_finish
    ]
    applied_indexes = {index for (index,) in await WRITE.rows(connection, statement_values(writes))}
    for index, (update, segment, epoch) in enumerate(to_finish):
        # The bulk statement skips a segment that overlaps segments below the log start.
        if index not in applied_indexes:
            await _finish_one(connection, segment, update, epoch, origin)


async def _finish_one(
    connection: AsyncConnection,
    segment: RemoteLogSegmentMetadata,
    update: RemoteLogSegmentMetadataUpdate,
    leader_epoch: int,
    origin: Mapping[str, Any],
) -> None:
    """Marks one segment as finished, without the bulk statement."""
    partition = await take_partition(connection, segment.topic_id_partition, None)
    step = {"from_state": int(_STARTED), "reason": update.reason, **origin}
    step |= {"writer_leader_epoch": leader_epoch, "version": partition.version}
    await apply_update(connection, _STARTED, _FINISHED, segment_values(segment) | step)


async def _lock_topics(
    connection: AsyncConnection, name: str, partitions: Sequence[TopicIdPartition]
) -> None:
    """Locks the partitions' topics, so that they cannot be sealed during this transaction.

    Raises:
        ConcurrentUpdateError: A topic is gone, is sealed, or does not belong to the link `name`.
    """
    keys = list({to_uuid(where.topic_id) for where in partitions})
    rows = await connection.execute(_LOCK_TOPICS, {"topic_ids": keys})
    links = {(from_uuid(row.topic_id), row.name): link_of(row.configs) for row in rows}
    for where in partitions:
        linked = links.get((where.topic_id, where.topic))
        if linked is None or linked.link != name or linked.is_sealed:
            raise ConcurrentUpdateError(f"link {name!r} no longer copies {where}")


async def _extents(
    connection: AsyncConnection, partitions: Sequence[TopicIdPartition]
) -> list[SourceRange]:
    """Returns each partition's extent. Raises `ConcurrentUpdateError` if a partition does not exist."""
    extents = await load_ranges(connection, [(one.topic_id, one.partition) for one in partitions])
    for where, extent in zip(partitions, extents, strict=True):
        if not extent.is_known:
            raise ConcurrentUpdateError(f"{where} does not exist")
    return extents


def _check_continues(segment: RemoteLogSegmentMetadata, extent: SourceRange) -> None:
    """Raises `ConcurrentUpdateError` unless `segment` can be the next segment of a log with this extent.

    The segment must hold the log's next offset, and must begin with it unless the log is empty. Its
    leader epochs must lie between the log's last epoch and the partition's current one.
    """
    # An empty log may start inside a batch. It gets the whole batch, which begins earlier.
    lowest_start = 0 if extent.start_offset == extent.end_offset else extent.end_offset
    epochs = segment.segment_leader_epochs
    if not (
        lowest_start <= segment.start_offset <= extent.end_offset <= segment.end_offset
        and extent.last_epoch <= min(epochs) <= max(epochs) <= extent.leader_epoch
    ):
        raise ConcurrentUpdateError(
            f"segment {segment.segment_id.id} does not continue {segment.topic_id_partition}, which ends at offset"
            f" {extent.end_offset} and has leader epoch {extent.leader_epoch}"
        )


async def seal_topics(
    changes: ClusterTransaction,
    stored: pb.StoredLink,
    finals: Sequence[pb.FinalTopic],
    *,
    is_forced: bool,
) -> None:
    """Ends the copying of topics, and starts their logs in the journal where their segments end.

    Group offsets beyond a log's end are moved back to it, and the partitions get homes. In
    `stored`, which the caller must save, the topics become promoted and leave the list of fenced
    topics.

    Raises:
        ConcurrentUpdateError: A topic is not being copied, its logs have other bounds than `finals`
            expects, or, unless `is_forced`, it is unknown whether the source protects it with ACLs.
    """
    connection = changes.connection
    link_topics = await _own_topics(changes, stored, [final.topic.topic_id for final in finals])
    chooser = await ShardChooser.read(connection)
    for final in finals:
        link_topic = link_topics.get(final.topic.topic_id)
        if link_topic is None or link_topic.linked.is_sealed:
            raise ConcurrentUpdateError(f"{final.topic.name} is not being copied")
        info = link_topic.info
        if protection_of(info.configs) is None and not is_forced:
            raise ConcurrentUpdateError(
                f"the link's manager has not said whether the source protects {info.name}; finish the upgrade"
            )
        await _seal_topic(changes, link_topic, final, chooser)
    _record_promoted(stored, finals)


async def _seal_topic(
    changes: ClusterTransaction, link_topic: OwnTopic, final: pb.FinalTopic, chooser: ShardChooser
) -> None:
    """Marks a linked topic as sealed, starts its logs in the journal, and gives it homes.

    Raises:
        ConcurrentUpdateError: The logs do not start and end at the offsets in `final`.
    """
    connection, info = changes.connection, link_topic.info
    topic_uuid = to_uuid(info.topic_id)
    sealed_state = str(link_topic.linked._replace(is_sealed=True))
    await _set_configs(changes, topic_uuid, {**info.configs, LINKED: sealed_state})
    partitions = [(topic_uuid, partition.partition) for partition in info.partitions]
    await start_logs(connection, partitions, chooser.choose(len(partitions)))
    # Each new log takes its partition's leader epoch. The statement returns the logs' bounds.
    logs = sorted(await connection.execute(_CONTINUE_EPOCHS, {"topic_id": topic_uuid}))
    bounds = [(start, end) for _, start, end in logs]
    # A forced promotion names no offsets, and takes the logs as they are.
    expected = list(zip(final.start_offsets, final.end_offsets, strict=False))
    if expected and expected != bounds:
        raise ConcurrentUpdateError(
            f"the segments of {info.name} do not have the offsets that were copied; see `aquifer status`"
        )
    # A group whose offset is beyond the log's end would skip the first new records.
    await connection.execute(_REWIND_GROUPS, {"topic_id": topic_uuid, "topic": info.name})
    await adopt_offsets(connection, topic_uuid)
    await update_partitions(
        connection,
        [
            ((topic_uuid, partition.partition), homes.converted(partition))
            for partition in info.partitions
        ],
    )


def _record_promoted(stored: pb.StoredLink, finals: Sequence[pb.FinalTopic]) -> None:
    """Adds topics to the link's list of promoted topics, and takes them off its fenced topics."""
    promoted = {
        entry.name: entry for entry in (*stored.promoted, *(final.topic for final in finals))
    }
    fenced = [name for name in stored.fenced if name not in promoted]
    new_lists = pb.StoredLink(promoted=promoted.values(), fenced=fenced)
    stored.ClearField("promoted")
    stored.ClearField("fenced")
    stored.MergeFrom(new_lists)


async def open_topics(
    changes: ClusterTransaction, stored: pb.StoredLink, topic_ids: Sequence[str]
) -> None:
    """Makes the link's sealed topics among `topic_ids` writable, by removing the config that links them.

    A topic that the source protected with ACLs stays marked as protected.
    """
    for info, linked in (await _own_topics(changes, stored, topic_ids)).values():
        if linked.is_sealed:
            configs = {
                key: value for key, value in info.configs.items() if key not in (LINKED, PROTECTED)
            }
            if is_protected(info.configs):
                configs[PROTECTED] = "true"
            await _set_configs(changes, to_uuid(info.topic_id), configs)


async def _own_topics(
    changes: ClusterTransaction, stored: pb.StoredLink, topic_ids: Sequence[str]
) -> dict[str, OwnTopic]:
    """Returns, by id, the topics among `topic_ids` that belong to the link."""
    keys = (to_uuid(KafkaUuid.parse(topic_id)) for topic_id in topic_ids)
    found = await load_topics(changes.connection, has_id_of(topic.c.topic_id, keys))
    return {str(info.topic_id): own for info in found if (own := own_topic(info, stored.link.name))}


async def _set_configs(
    changes: ClusterTransaction, key: uuid.UUID, configs: dict[str, str]
) -> None:
    statement = topic.update().where(topic.c.topic_id == key).values(configs=configs)
    await changes.connection.execute(statement)
    changes.topic_ids.add(key)
