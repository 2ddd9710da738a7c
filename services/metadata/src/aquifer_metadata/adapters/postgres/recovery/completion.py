"""The last transaction of a recovery, which decides the topics and assigns their partitions.

It runs once every broker has reported its logs and the journal is restored. A topic's *evidence* is
all that was found of it: its restored metadata, the logs on brokers' disks, its remote segments,
and its logs in the journal. A *stray* is a log that a broker has set aside as `*-stray`; the
recovery *adopts* it if the partition continues from it.

Where a function takes both `evidence` and `topics`, they describe the same topics in the same
order.
"""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.recovery import LocalLog
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.linked import is_being_copied
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true
from aquifer_core.ids import KafkaUuid
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import select, text, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.bounds import forget_other_bounds
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, load_topics, to_uuid
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.journal.new_logs import start_logs
from aquifer_metadata.adapters.postgres.recovery.erasures import erased_topic_ids
from aquifer_metadata.adapters.postgres.recovery.given_up import give_up
from aquifer_metadata.adapters.postgres.recovery.journal import keep_only_logs_of
from aquifer_metadata.adapters.postgres.recovery.restore import replace_topics
from aquifer_metadata.adapters.postgres.recovery.state import RecoveryState
from aquifer_metadata.adapters.postgres.recovery.trash import revise_trash, trashed_topic_ids
from aquifer_metadata.adapters.postgres.remote_log.fates import Fates, Key
from aquifer_metadata.adapters.postgres.tables import cluster, recovery_report
from aquifer_metadata.domain.recovery.ports import LogReport
from aquifer_metadata.domain.recovery.reconciliation import (
    JournalLog,
    RemotePartition,
    TopicEvidence,
    recovered_topics,
    select_topics,
)

_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)


class _RemotePartitionRow(NamedTuple):
    """The fields of a `RemotePartition`."""

    topic_id: KafkaUuid
    topic: str
    partition: int
    has_leader: bool
    copied_ms: int
    start_offset: int
    end_offset: int
    leader_epoch: int


_REMOTE_PARTITIONS: Final = Query(
    _RemotePartitionRow,
    text("""
    SELECT p.topic_id, p.topic, p.partition, p.highest_leader_epoch >= 0 AS has_leader,
      last.event_timestamp_ms AS copied_ms,
      greatest(p.earliest_log_offset, span.start_offset) AS start_offset,
      span.end_offset,
      greatest(
        p.highest_leader_epoch,
        (SELECT max(leader_epoch)
         FROM remote_log_epoch e
         WHERE e.topic_id = p.topic_id AND e.partition = p.partition)) AS leader_epoch
    FROM remote_log_partition p,
      LATERAL (
        SELECT event_timestamp_ms
        FROM remote_log_segment s
        WHERE s.topic_id = p.topic_id AND s.partition = p.partition
        ORDER BY start_offset DESC LIMIT 1) last,
      LATERAL (
        SELECT min(start_offset) AS start_offset, max(end_offset) + 1 AS end_offset
        FROM remote_log_segment s
        WHERE s.topic_id = p.topic_id AND s.partition = p.partition) span
    WHERE p.delete_state IS NULL
    """),
)


class _JournalLogRow(NamedTuple):
    """The fields of a `JournalLog`."""

    topic_id: KafkaUuid
    topic: str
    partition: int
    leader_epoch: int
    released_offset: int
    written_ms: int


_JOURNAL_LOGS: Final = Query(
    _JournalLogRow,
    text("""
    SELECT topic_id, p.topic, partition, leader_epoch, released_offset, (
      SELECT coalesce(max(first_wal_epoch), 0) FROM coordinated_chunk c
      WHERE c.topic_id = l.topic_id AND c.partition = l.partition) AS written_ms
    FROM coordinated_log l JOIN remote_log_partition p USING (topic_id, partition) WHERE p.delete_state IS NULL
    """),
)
_DELETE_OFFSETS: Final = text("DELETE FROM group_offset WHERE topic = ANY(:names)")
# Without this, a group would skip the new records that take the offsets of lost ones.
_REWIND_OFFSETS: Final = text("""
WITH log AS (
  SELECT greatest(
    0,
    (SELECT highest_offset + 1
     FROM remote_log_epoch
     WHERE topic_id = :topic_id AND partition = :partition
     ORDER BY leader_epoch DESC LIMIT 1),
    (SELECT earliest_log_offset
     FROM remote_log_partition
     WHERE topic_id = :topic_id AND partition = :partition)) AS end_offset),
shares AS (
  UPDATE share_state
  SET start_offset = least(start_offset, end_offset), ranges = '[]'
  FROM log
  WHERE topic_id = :topic_id AND partition = :partition)
UPDATE group_offset
SET "offset" = end_offset, leader_epoch = -1
FROM log
WHERE topic = :topic AND partition = :partition AND "offset" > end_offset
""")
# Segments are uploaded concurrently, so a rebuild can find one whose predecessor never arrived.
# Lowering the highest remote offset makes the leader copy the gap instead of deleting it locally.
_RESUME_COPY_AT_GAP: Final = text(f"""
WITH segments AS (
  SELECT start_offset, max(end_offset + 1) OVER (
    ORDER BY start_offset ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS covered
  FROM remote_log_segment WHERE topic_id = :topic_id AND partition = :partition AND state = {_FINISHED}),
gap AS (
  SELECT greatest(covered, :local_start, p.earliest_log_offset) AS start_offset, covered IS NULL AS at_log_start
  FROM segments s, remote_log_partition p
  WHERE p.topic_id = :topic_id AND p.partition = :partition
    AND s.start_offset > greatest(covered, :local_start, p.earliest_log_offset)
  ORDER BY 1 LIMIT 1),
log_start AS (
  UPDATE remote_log_partition SET earliest_log_offset = gap.start_offset FROM gap
  WHERE topic_id = :topic_id AND partition = :partition AND at_log_start AND earliest_log_offset IS NULL)
UPDATE remote_log_epoch SET highest_offset = gap.start_offset - 1 FROM gap
WHERE topic_id = :topic_id AND partition = :partition AND highest_offset >= gap.start_offset
""")
# Also resumes copying at a segment that is recorded although its data never arrived.
_RESUME_COPY_AT_LOSS: Final = text("""
UPDATE remote_log_epoch SET highest_offset = gap.start_offset - 1 FROM (
  SELECT min(greatest(start_offset, :local_start)) AS start_offset FROM offset_gap
  WHERE topic_id = :topic_id AND partition = :partition AND NOT accepted AND end_offset > :local_start) gap
WHERE topic_id = :topic_id AND partition = :partition AND highest_offset >= gap.start_offset
""")


async def complete(changes: ClusterTransaction, state: RecoveryState, fates: Fates) -> None:
    """Chooses the recovered topics from all evidence, writes them, and aligns the other tables with them.

    The other tables hold the trash, the journal's logs, group offsets, the offsets from which
    copying resumes, and the kept starts. The topics that have a journal log but were not recovered
    are added to `state.excluded_topic_ids`, which the caller must save. Leaders are elected later,
    when the brokers register.
    """
    connection = changes.connection
    # Step 1: read the evidence from the brokers' disks, the bucket, the journal and the manifest.
    reports = [
        LogReport(
            broker_id=row.broker_id,
            cluster_id=changes.cluster_id,
            logs=[LocalLog(**log) for log in row.logs],
            strays=[LocalLog(**stray) for stray in row.strays],
        )
        for row in await connection.execute(select(recovery_report))
    ]
    remote = [RemotePartition(**row._asdict()) for row in await _REMOTE_PARTITIONS.rows(connection)]
    journal = [JournalLog(**row._asdict()) for row in await _JOURNAL_LOGS.rows(connection)]
    restored = await load_topics(connection)
    # Step 2: choose the topics. Excluded topics are deleted or belong to another cluster, and
    # unproven topics may belong to another cluster. A topic that was deleted before `forgotten_ms`
    # may be missing from `excluded`.
    excluded = set(map(from_uuid, (*state.excluded_topic_ids, *await erased_topic_ids(connection))))
    unproven = set(map(from_uuid, state.unproven_topic_ids))
    forgotten_ms = (await connection.execute(select(cluster.c.forgotten_ms))).scalar_one()
    evidence = select_topics(
        restored, reports, remote, excluded, unproven, journal=journal, forgotten_ms=forgotten_ms
    )
    if not reports:
        # Without a broker's report, a topic that is neither restored nor coordinated has no broker
        # for its replicas. It is left out, and its segments stay recorded.
        evidence = [
            candidate for candidate in evidence if candidate.restored or candidate.is_coordinated
        ]
    # Step 3: write the chosen topics in place of the restored ones.
    await _keep_adopted_strays(connection, evidence, reports)
    topics = recovered_topics(evidence, sorted(report.broker_id for report in reports))
    await replace_topics(connection, topics)
    await forget_other_bounds(connection)
    changes.topic_ids.update(to_uuid(topic.topic_id) for topic in topics)
    # A restored topic is not recovered if the evidence gives its name to another topic id.
    replaced = [
        candidate for candidate in restored if to_uuid(candidate.topic_id) not in changes.topic_ids
    ]
    if replaced:
        changes.deleted_topic_ids.update(to_uuid(topic.topic_id) for topic in replaced)
        await connection.execute(_DELETE_OFFSETS, {"names": [topic.name for topic in replaced]})
    # Step 4: align the other tables with the recovered topics.
    trashed = await revise_trash(connection, reports, remote, journal)
    await _align_logs(connection, evidence, topics)
    superseded = {to_uuid(journaled.topic_id) for journaled in journal} - changes.topic_ids
    state.excluded_topic_ids = sorted({*state.excluded_topic_ids, *superseded})
    await _rewind_groups_of_lost_logs(connection, evidence, topics)
    await _resume_copies(connection, [*evidence, *trashed])
    for candidate in evidence:
        # A conversion that the manifest missed has left remote segments. If the disks have all of
        # their records, the segments are marked for deletion.
        if candidate.has_needless_copies:
            copied_ms = max(part.copied_ms for part in candidate.remote.values())
            await give_up(connection, to_uuid(candidate.topic_id), candidate.name, copied_ms)
    # The records below the log start on an untiered topic's disks count as deleted for good.
    await fates.found_on_disks(connection, _untiered_starts(evidence, topics))
    await changes.finish()


async def adopted_strays(connection: AsyncConnection) -> list[LocalLog]:
    """The stray logs from which the completed recovery continues."""
    rows = await connection.scalars(select(recovery_report.c.strays))
    return [LocalLog(**stray) for strays in rows for stray in strays]


async def _keep_adopted_strays(
    connection: AsyncConnection, evidence: Sequence[TopicEvidence], reports: Sequence[LogReport]
) -> None:
    """Rewrites each broker's stored report so that it lists only the strays that were adopted.

    `adopted_strays` later reads the reports, to tell the brokers which strays to use again. The
    `strays` of a topic's evidence are the adopted ones, by partition and then by broker id.
    """
    for report in reports:
        if report.strays:
            adopted = [
                asdict(logs_by_broker[report.broker_id])
                for topic in evidence
                for logs_by_broker in topic.strays.values()
                if report.broker_id in logs_by_broker
            ]
            is_brokers_row = recovery_report.c.broker_id == report.broker_id
            await connection.execute(
                update(recovery_report).where(is_brokers_row).values(strays=adopted)
            )


async def _align_logs(
    connection: AsyncConnection, evidence: Sequence[TopicEvidence], topics: Sequence[TopicInfo]
) -> None:
    """Makes the journal's logs match the recovered topics.

    Every coordinated partition gets a log, even if the bucket has nothing of it, unless a link is
    still copying its topic. All other logs are deleted, except those of topics in the trash.
    """
    partitions = [
        (to_uuid(topic.topic_id), partition.partition)
        for candidate, topic in zip(evidence, topics, strict=True)
        if candidate.is_coordinated and not is_being_copied(topic.configs)
        for partition in topic.partitions
    ]
    trashed = await trashed_topic_ids(connection)
    await keep_only_logs_of(connection, {*trashed, *(topic_id for topic_id, _ in partitions)})
    await start_logs(connection, partitions)


async def _rewind_groups_of_lost_logs(
    connection: AsyncConnection, evidence: Sequence[TopicEvidence], topics: Sequence[TopicInfo]
) -> None:
    """Moves groups back to the end of the remote segments in each partition that no disk has a log of.

    Otherwise a group would skip the new records that take the offsets of the lost ones. Coordinated
    topics are left alone.
    """
    lost = [
        {"topic_id": to_uuid(topic.topic_id), "topic": topic.name, "partition": number}
        for candidate, topic in zip(evidence, topics, strict=True)
        for number in range(len(topic.partitions))
        if not candidate.is_coordinated and number not in candidate.local
    ]
    if lost:
        await connection.execute(_REWIND_OFFSETS, lost)


async def _resume_copies(connection: AsyncConnection, evidence: Sequence[TopicEvidence]) -> None:
    """Makes leaders copy the records that the remote segments lack, but a disk or the journal still has.

    A leader copies only the records above its partition's highest copied offset. This function
    therefore lowers that offset to just before the first hole that can be filled. A hole can be
    filled from `local_start` on, which is where the records on the disks or in the journal begin.
    """
    tiered = []
    for candidate in evidence:
        for partition in candidate.remote:
            if partition in candidate.journal:
                local_start = candidate.journal[partition].released_offset
            elif partition in candidate.local and not candidate.is_coordinated:
                local_start = max(log.start_offset for log in candidate.local[partition].values())
            else:
                continue
            key = {"topic_id": to_uuid(candidate.topic_id), "partition": partition}
            tiered.append(key | {"local_start": local_start})
    if tiered:
        # A hole is either offsets that no segment has, or a recorded gap that is not accepted yet.
        await connection.execute(_RESUME_COPY_AT_GAP, tiered)
        await connection.execute(_RESUME_COPY_AT_LOSS, tiered)


def _untiered_starts(
    evidence: Sequence[TopicEvidence], topics: Sequence[TopicInfo]
) -> dict[Key, int]:
    """Returns the log start offset of each untiered partition whose log starts above 0.

    The offset is the highest that any broker's disk shows.
    """
    return {
        (to_uuid(topic.topic_id), partition): start_offset
        for candidate, topic in zip(evidence, topics, strict=True)
        if not is_true(topic.configs, REMOTE_STORAGE_ENABLE)
        for partition, logs_by_broker in candidate.local.items()
        if (start_offset := max((log.start_offset for log in logs_by_broker.values()), default=0))
    }
