"""Gives the deleted records of a topic to a new one."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from typing import Final

from aquifer.common.v1.segment_pb2 import RemoteLogSegmentMetadata, StoredSegment
from aquifer.metadata.v1.trash_service_pb2 import ReserveRestoredTopicResponse
from aquifer_core.cluster_metadata._trash import TrashReason
from aquifer_core.cluster_metadata.gaps import Gap, merged, offsets_text, without
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.errors import (
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.text.escaping import shell_arguments
from aquifer_rpc.rebuild.plan import Action, PlannedSegment

from aquifer_admin.cluster.lookup import has_broker_nodes, in_parallel
from aquifer_admin.output.progress import Advance, Progress, unobserved
from aquifer_admin.recovery.between_starts import (
    RestoredPartition,
    copy_in_place,
    cut_at_kept_starts,
    handed_over,
    missing_offsets,
)
from aquifer_admin.recovery.rebuild_plan import PlannedSegments, spooled_stored, stored_key
from aquifer_admin.recovery.rebuilding import plan_segments
from aquifer_admin.recovery.segment_writer import write_segments
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.trash.arriving import arriving_text
from aquifer_admin.trash.contents import WHOLE_TRASH_S, DeletedSegments, Trash, nothing_in_trash
from aquifer_admin.trash.in_place import await_tiering, end_grace

_SEGMENTS_PER_REQUEST: Final = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Restored:
    """The outcome of restoring segments.

    Attributes:
        kafka_cluster_id: Set if read replicas of this Apache Kafka cluster serve the topic.
        failures: A clause for each segment or range of offsets that was not restored.
    """

    topic_id: str
    kafka_cluster_id: str
    partitions: Sequence[RestoredPartition]
    failures: Sequence[str]


async def restore_segments(
    session: Session,
    trash: Trash,
    name: str,
    topic_id: str | None,
    *,
    new_name: str,
    reasons: Collection[str] = (),
    progress: Progress = unobserved,
) -> Restored:
    """Gives the records between a topic's two starts, and its other segments in the trash, to a new topic. If it is interrupted, the same call completes it.

    Args:
        trash: The trash under `name`.
        reasons: Only segments that were deleted for one of these.

    Raises:
        RemoteResourceNotFoundError: The trash has no such segments.
        InvalidRequestError: Several topics of the name have some.
        PreconditionError: Neither broker nodes nor a read replica could serve the new topic, or no segment has reached the trash yet.
    """
    rows = _choose(trash, name, topic_id, reasons)
    metadata = session.metadata
    target = await _reserve(metadata, trash, rows, name, topic_id, new_name=new_name)
    restoring = partial(
        session.storage.restore_segments.within(WHOLE_TRASH_S).open,
        topic=name,
        topic_id=target.source_topic_id,
        target_topic=new_name,
        target_topic_id=target.topic_id,
        cluster_id=trash.state.cluster_id,
        external=bool(target.kafka_cluster_id),
        kafka_cluster_id=target.kafka_cluster_id,
    )
    starts = [each for each in trash.starts if str(each.where.topic_id) == target.source_topic_id]
    failures: list[str] = []
    if not reasons or TrashReason.BELOW_LOG_START in reasons:
        progress("tiering deleted records", None)
        starts = await await_tiering(session, name, target.source_topic_id)
        # Before the trash is listed, so that a segment that moves there meanwhile is not missed.
        failures += await copy_in_place(
            metadata, restoring, starts, progress("copying deleted records", None)
        )
    segments = spooled_stored()
    advance = progress("writing manifests", None)
    async with restoring(reasons=reasons) as pages:
        async for page in pages:
            segments.distribute(page.segments, stored_key)
            failures += page.failures
            advance(len(page.segments))
    # No broker works on the new topic, so a copy that an interrupted run has started is finished.
    planned = await plan_segments(metadata, segments, offline=True)
    advance = progress("recording segments", segments.total)
    await in_parallel(_record_in_pages(metadata, plans, advance) for plans in planned.values())
    rest = await plan_segments(metadata, segments, offline=True)
    failures += (await write_segments(metadata, rest, progress)).values()
    for segment in (segment for plans in planned.values() for segment in plans):
        if segment.action in (Action.SUPERSEDED, Action.HOLD):
            await session.storage.delete_log_segment_data(metadata=segment.metadata)
        if segment.action is Action.HOLD:
            failures.append(
                f"offsets {offsets_text(segment.offsets)} of partition {segment.metadata.segment_id.topic_id_partition.partition}:"
                f" they could return an erased key, and are deleted again; see `aquifer trash list {shell_arguments(new_name)}`"
            )
    new_id = KafkaUuid.parse(target.topic_id)
    partitions = await cut_at_kept_starts(
        metadata, TopicIdPartition(new_id, new_name, 0), _partitions(planned), starts
    )
    if partitions and not target.kafka_cluster_id:
        await _create(session, new_name, target.topic_id, partitions)
    elif gaps := _gaps(partitions):
        with suppress(RemoteResourceNotFoundError):  # Release 0.6.0 accepts no gap of such a topic.
            await metadata.accept_gaps(target.topic_id, gaps)
    if not (reasons and len(rows) < len(_choose(trash, name, target.source_topic_id, ()))):
        failures = failures or list(missing_offsets(partitions, starts, await metadata.snapshot()))
        await end_grace(metadata, handed_over(partitions, starts), starts)
    if arriving := trash.arriving.get(target.source_topic_id):
        failures.append(f"{arriving_text(arriving)}, and then restore them under another name")
    return Restored(
        topic_id=target.topic_id,
        kafka_cluster_id=target.kafka_cluster_id,
        partitions=partitions,
        failures=failures,
    )


async def _reserve(
    metadata: Metadata,
    trash: Trash,
    rows: Sequence[DeletedSegments],
    name: str,
    topic_id: str | None,
    *,
    new_name: str,
) -> ReserveRestoredTopicResponse:
    """Reserves the new topic, or finds the reservation of an interrupted restore."""
    try:
        target = await metadata.reserve_restored_topic(
            name=new_name,
            source_topic_id=rows[0].topic_id if rows else "",
            partitions=max(((row.partition or 0) + 1 for row in rows), default=0),
        )
    except RemoteResourceNotFoundError:
        if arriving := sum(trash.arriving.values()):
            raise PreconditionError(
                f"nothing was restored, because {name!r} has only {arriving_text(arriving)}, and repeat"
            ) from None
        raise (_only_whole(name) if trash.topics else nothing_in_trash(name, topic_id)) from None
    if not (target.kafka_cluster_id or has_broker_nodes(await metadata.snapshot())):
        raise PreconditionError(
            f"nothing could serve the segments of {name!r}, so they stay in the trash: no broker node has registered, and no"
            " Apache Kafka cluster is known to own them. If Kafka keeps its segment metadata itself, start a broker node and repeat"
        )
    return target


def _choose(
    trash: Trash, name: str, topic_id: str | None, reasons: Collection[str]
) -> list[DeletedSegments]:
    """Returns the rows of the one topic that is meant."""
    rows = [
        segment
        for segment in trash.segments
        if topic_id in (None, segment.topic_id) and (not reasons or segment.reason in reasons)
    ]
    ids = sorted({row.topic_id for row in rows if row.is_own or topic_id})
    if ids[1:] or (rows and not ids):
        named = ", ".join(sorted({row.topic_id for row in rows}))
        whose = "several topics" if ids else "another cluster's or an earlier database's topic"
        raise InvalidRequestError(
            f"the trash has segments of {whose} called {name!r}; choose among {named} with --topic-id"
        )
    return [row for row in rows if row.topic_id in ids]


async def _record_in_pages(
    metadata: Metadata, plans: Sequence[PlannedSegment], advance: Advance
) -> None:
    """Records a partition's new segments for as long as they simply continue it."""
    unknown = (plan for plan in plans if plan.action in (Action.ADD, Action.FINISH))
    new = list(takewhile(lambda plan: not plan.is_known, unknown))
    for start in range(0, len(new), _SEGMENTS_PER_REQUEST):
        page = [
            _with_custom_metadata(planned.stored)
            for planned in new[start : start + _SEGMENTS_PER_REQUEST]
        ]
        if not (await metadata.record_restored_segments(segments=page)).is_recorded:
            return
        advance(len(page))


def _with_custom_metadata(stored: StoredSegment) -> RemoteLogSegmentMetadata:
    metadata = RemoteLogSegmentMetadata()
    metadata.CopyFrom(stored.metadata)
    if stored.HasField("custom_metadata"):
        metadata.custom_metadata = stored.custom_metadata
    return metadata


async def _create(
    session: Session, name: str, topic_id: str, partitions: Sequence[RestoredPartition]
) -> None:
    """Creates the topic, and lets consumers skip the offsets that the trash lacked."""
    result = await session.metadata.create_topic(NewTopic(name=name), topic_id)
    if result.reason == ErrorReason.INVALID_PARTITION_TRANSITION:
        scrub = shell_arguments(name, "PARTITION", options=f"--topic-id={topic_id} --heal")
        raise InvalidRequestError(
            f"topic {name!r} was erased from the trash during its restore, and with it the records that the restore has taken;"
            f" `aquifer scrub {scrub}` removes any objects that are left"
        )
    if result.reason:
        raise InvalidRequestError(
            f"{result.message}; the segments wait in the trash as topic {name!r}, for `aquifer trash restore {shell_arguments(name)}`"
        )
    await session.metadata.accept_gaps(topic_id, _gaps(partitions))


def _gaps(partitions: Sequence[RestoredPartition]) -> list[Gap]:
    return [
        Gap(restored.partition, gap.start, gap.stop)
        for restored in partitions
        for gap in restored.gaps
    ]


def _partitions(planned: PlannedSegments) -> list[RestoredPartition]:
    partitions = []
    for (*_, number), plans in planned.items():
        kept = [plan.offsets for plan in plans if plan.is_readable]
        if held := merged(kept):
            whole = range(held[0].start, held[-1].stop)
            partitions.append(
                RestoredPartition(
                    partition=number,
                    segments=len(kept),
                    start_offset=whole.start,
                    end_offset=whole.stop - 1,
                    gaps=without([whole], held),
                )
            )
    return partitions


def _only_whole(name: str) -> RemoteResourceNotFoundError:
    return RemoteResourceNotFoundError(
        f"a deleted topic returns whole and under its own name; run `aquifer trash restore {shell_arguments(name)}`"
    )
