"""Refuses what would break a link: brokers without tiering, the metadata topic, and an unsafe deletion."""

import uuid
from collections.abc import Sequence
from typing import Final, NamedTuple

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.cluster_metadata.links import unfence_command
from aquifer_core.cluster_metadata.metadata_topic import wrong_backend
from aquifer_core.cluster_metadata.topology import COORDINATED_FEATURE
from aquifer_core.config.linked import LINKED
from aquifer_core.errors import ErrorReason, InvalidConfigurationError, PreconditionError
from aquifer_core.ids import KafkaUuid
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.escaping import shell_arguments
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import load_brokers, to_uuid
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.journal.coordinators import require_coordinator
from aquifer_metadata.adapters.postgres.links.rows import load_promotion
from aquifer_metadata.adapters.postgres.read_replica.guards import check_topics_writable
from aquifer_metadata.adapters.postgres.remote_log.ownership import STATE_IN_USE

# A linked topic can return from the trash without its link.
_ANY_LINK: Final = text(f"""
SELECT name FROM link UNION ALL
SELECT split_part(configs ->> '{LINKED}', ',', 1) FROM topic WHERE configs ? '{LINKED}' LIMIT 1
""")
_FRESH_MS: Final = 60_000
"""How long a manager's report shows that the source has a topic."""
_FRESH_REPORT: Final = text(
    f"SELECT report FROM link_run WHERE name = :name AND abs({DATABASE_NOW_MS} - reported_ms) < {_FRESH_MS}"
)
_WITH_RECORDS: Final = text(f"""
SELECT min(name)
FROM topic t
WHERE topic_id = ANY(CAST(:topic_ids AS uuid[]))
  AND EXISTS (
    SELECT FROM remote_log_segment s
    WHERE s.topic_id = t.topic_id AND state = {RemoteLogSegmentState.COPY_SEGMENT_FINISHED:d})
""")


class _GapRow(NamedTuple):
    """The part of a gap that is not below the log start."""

    topic_id: uuid.UUID
    partition: int
    start_offset: int
    end_offset: int


_GAPS: Final = Query(
    _GapRow,
    text("""
    SELECT topic_id, partition, greatest(start_offset, earliest_log_offset) AS start_offset, end_offset
    FROM offset_gap LEFT JOIN remote_log_partition USING (topic_id, partition)
    WHERE topic_id = ANY(CAST(:topic_ids AS uuid[])) ORDER BY 1, 2, 3
    """),
)


async def check_may_link(connection: AsyncConnection) -> None:
    """Raises `InvalidRequestError` with the reason if this cluster cannot have a link."""
    await check_topics_writable(connection)
    live = [broker for broker in await load_brokers(connection) if broker.alive]
    if not live:
        cause = "no broker node is running, and Apache Kafka cannot hold linked topics; start one"
    elif lacking := [
        broker.broker_id for broker in live if COORDINATED_FEATURE not in broker.features
    ]:
        cause = f"brokers {lacking} cannot serve linked topics; set remote.log.storage.enable=true"
    elif await connection.scalar(STATE_IN_USE):
        cause = (
            "its segment metadata is in the metadata topic; move it with "
            "`aquifer metadata import --bootstrap-server HOST:PORT`"
        )
    else:
        await require_coordinator(connection)
        return
    raise InvalidConfigurationError(f"this cluster cannot have a link, because {cause}")


async def check_may_delete(
    connection: AsyncConnection,
    stored: pb.StoredLink,
    topics: Sequence[pb.LinkedTopic],
    *,
    force: bool,
) -> None:
    """Raises `PreconditionError` unless a link and its unpromoted `topics` can be deleted.

    The deletion is always refused while one of the link's topics is being promoted. Without
    `force`, the deletion is also refused in these cases:

    - A fence may be left at the source.
    - The source may have records that a promoted topic lacks.
    - One of `topics` has records, and no recent report confirms that the source has them too.
    """
    name = stored.link.name
    status_hint = f"see `aquifer link status {shell_arguments(name)}`"
    pending = await load_promotion(connection, name)
    requested = set(pending.topics if pending else ())
    if promoting := [topic.name for topic in topics if topic.sealed or topic.name in requested]:
        raise PreconditionError(
            f"the promotion of {promoting[0]} is under way; {status_hint}",
            reason=ErrorReason.NOT_READY,
        )
    if force:
        return
    # If the link's manager has not reported recently, the report is empty and confirms nothing.
    report = pb.LinkReport.FromString(await connection.scalar(_FRESH_REPORT, {"name": name}) or b"")
    if cause := _left_at_source(stored, report) or await _lost_copies(connection, stored):
        raise PreconditionError(cause, reason=ErrorReason.NOT_READY)
    # `seen_ms` is 0 if the manager has never seen all of the topic's partitions at the source.
    confirmed_at_source = {
        topic.topic_id
        for topic in report.topics
        if topic.seen_ms and not (report.problem or topic.problem or topic.has_diverged)
    }
    unconfirmed_ids = [
        to_uuid(KafkaUuid.parse(topic.topic_id))
        for topic in topics
        if topic.topic_id not in confirmed_at_source
    ]
    if topic_with_records := await connection.scalar(_WITH_RECORDS, {"topic_ids": unconfirmed_ids}):
        raise PreconditionError(
            f"{topic_with_records} may be the only copy of its records, because the link cannot confirm that "
            f"the source has them; {status_hint}. To keep it, run "
            f"`aquifer link promote {shell_arguments(name, topic_with_records, options='--force')}`; to delete "
            "it, add --force",
            reason=ErrorReason.NOT_READY,
        )


def _left_at_source(stored: pb.StoredLink, report: pb.LinkReport) -> str:
    """Describes what deleting the link would leave unnoticed at the source, with the remedy.

    The source may still have a fence. It may also have records that a promoted topic lacks: the
    manager's `report` either shows such records, or cannot rule them out. Returns an empty string
    if nothing would be left.
    """
    link = stored.link
    topic_reports = {progress.topic_id: progress for progress in report.topics}
    if stored.fenced:
        return (
            f"writes to {stored.fenced[0]} may still be denied at the source; run "
            f"{unfence_command(link.name, needs_login=bool(link.key_id))}, or add --force"
        )
    if not link.bootstrap:  # The link has no source to read.
        return ""
    for promoted in stored.promoted:
        progress = topic_reports.get(promoted.topic_id)
        if progress is not None and progress.lag:
            missing = progress.left_behind or f"{progress.lag:,} offsets of {progress.name}"
            return f"only the source has {missing}; copy those records yourself, and add --force"
        # A lag of 0 counts only if the manager has seen the topic at the source without a problem.
        if progress is None or not progress.seen_ms or report.problem or progress.problem:
            cause = (
                report.problem or (progress and progress.problem) or "no manager has looked lately"
            )
            return (
                f"the source may have records that {promoted.name} lacks, and cannot be read "
                f"({cause}); if it is gone for good, add --force"
            )
    return ""


async def _lost_copies(connection: AsyncConnection, stored: pb.StoredLink) -> str:
    """Describes the first gap in the offsets that were copied to a promoted topic, with the remedy.

    The source may still have those records. Returns an empty string if there is no such gap, or if
    the link has no source brokers.
    """
    promoted = {to_uuid(KafkaUuid.parse(topic.topic_id)): topic for topic in stored.promoted}
    if not (stored.link.bootstrap and promoted):
        return ""
    for gap in await _GAPS.rows(connection, {"topic_ids": list(promoted)}):
        topic, partition = promoted[gap.topic_id], gap.partition
        copied_end_offset = (
            topic.end_offsets[partition] if partition < len(topic.end_offsets) else 0
        )
        if lost := range(gap.start_offset, min(gap.end_offset, copied_end_offset)):
            return (
                f"{topic.name}-{partition} has lost the offsets {offsets_text(lost)}, which the "
                "source may still have; copy those records yourself, and add --force"
            )
    return ""


async def check_no_link(connection: AsyncConnection) -> None:
    """Raises `PreconditionError` if a link needs the segment metadata to stay in PostgreSQL."""
    if name := await connection.scalar(_ANY_LINK):
        raise wrong_backend(
            f"link {name!r} needs segment metadata in PostgreSQL; first promote its topics and delete it"
        )
