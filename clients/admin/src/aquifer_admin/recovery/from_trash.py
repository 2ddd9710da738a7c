"""Brings topics and segments back from the trash."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Final

from aquifer.common.v1.segment_pb2 import RemoteLogSegmentMetadata, StoredSegment
from aquifer_core.cluster_metadata.gaps import Gap, merged, offsets_text, without
from aquifer_core.cluster_metadata.topology import NewTopic, TopicInfo
from aquifer_core.errors import (
    AlreadyExistsError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.text.escaping import shell_arguments, shell_word

from aquifer_admin.cluster.lookup import has_broker_nodes, in_parallel
from aquifer_admin.output.progress import Advance, Progress, unobserved
from aquifer_admin.output.values import as_time
from aquifer_admin.recovery.rebuild_plan import (
    Action,
    PlannedSegment,
    PlannedSegments,
    spooled_stored,
    stored_key,
)
from aquifer_admin.recovery.rebuilding import plan_segments
from aquifer_admin.recovery.segment_writer import write_segments
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.trash.contents import WHOLE_TRASH_S, DeletedTopic, Trash

_REPLACE_ATTEMPTS: Final = 5
_SEGMENTS_PER_REQUEST: Final = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoredPartition:
    """What a partition has got from the trash. `gaps` are the offsets in between that the trash lacked."""

    partition: int
    segments: int
    start_offset: int
    end_offset: int
    gaps: Sequence[range]


@dataclass(frozen=True, slots=True, kw_only=True)
class Restored:
    """The outcome of restoring segments.

    Attributes:
        kafka_cluster_id: Set if read replicas of this Apache Kafka cluster serve the topic.
        failures: A clause for each segment that was not restored.
    """

    topic_id: str
    kafka_cluster_id: str
    partitions: Sequence[RestoredPartition]
    failures: Sequence[str]


def choose_topic(trash: Trash, name: str, topic_id: str | None) -> DeletedTopic:
    """Returns the deleted topic that a restore without a new name means.

    Raises:
        RemoteResourceNotFoundError: The trash has none.
        InvalidRequestError: The trash has several.
    """
    matches = [topic for topic in trash.topics if topic_id in (None, topic.topic_id)]
    if matches[1:]:
        choices = (
            f"{topic.topic_id} (deleted at {as_time(topic.deleted_ms)})" for topic in matches
        )
        raise InvalidRequestError(
            f"the trash has several topics called {name!r}: {', '.join(choices)}; choose one with --topic-id"
        )
    if matches:
        return matches[0]
    if not any(topic_id in (None, segment.topic_id) for segment in trash.segments):
        raise _nothing(name, topic_id)
    options = f"--as {shell_word(name[:240] + '-restored')}"
    raise RemoteResourceNotFoundError(
        f"the trash has only segments of {name!r}, and neither a log's start nor a topic of Apache Kafka can be moved back;"
        f" give them a topic of their own with `aquifer trash restore {shell_arguments(name, options=options)}`"
    )


async def restore_topic(
    session: Session, deleted: DeletedTopic, *, replace: bool = False
) -> TopicInfo:
    """Creates a deleted topic again. With `replace`, a topic that has taken its name is deleted first, even if a producer keeps creating it.

    Raises:
        AlreadyExistsError: Another topic has the name.
        InvalidRequestError: The cluster refuses the topic.
    """
    for _ in range(_REPLACE_ATTEMPTS):
        result = await session.metadata.create_topic(NewTopic(name=deleted.topic), deleted.topic_id)
        if result.topic and not result.reason:
            return result.topic
        if result.reason is not ErrorReason.TOPIC_ALREADY_EXISTS:
            raise InvalidRequestError(result.message or "", reason=result.reason)
        existing_id = str(result.topic_id or "")
        if not replace or existing_id == deleted.topic_id:
            break
        await session.metadata.delete_topics(topic_ids=[existing_id])
    raise AlreadyExistsError(
        f"another topic is called {deleted.topic!r} now, perhaps because a producer has created it;"
        " add --replace, which moves that one to the trash"
    )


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
    """Gives the segments that a topic has in the trash to a new topic. If it is interrupted, the same call completes it.

    Args:
        trash: The trash under `name`.
        reasons: Only segments that were deleted for one of these.

    Raises:
        RemoteResourceNotFoundError: The trash has no such segments.
        InvalidRequestError: Several topics of the name have some.
        PreconditionError: Neither broker nodes nor a read replica could serve the new topic.
    """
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
    rows = [row for row in rows if row.topic_id in ids]
    metadata = session.metadata
    try:
        target = await metadata.reserve_restored_topic(
            name=new_name,
            source_topic_id=ids[0] if ids else "",
            partitions=max(((row.partition or 0) + 1 for row in rows), default=0),
        )
    except RemoteResourceNotFoundError:
        raise (_only_whole(name) if trash.topics else _nothing(name, topic_id)) from None
    if not (target.kafka_cluster_id or has_broker_nodes(await metadata.snapshot())):
        raise PreconditionError(
            f"nothing could serve the segments of {name!r}, so they stay in the trash: no broker node has registered, and no"
            " Apache Kafka cluster is known to own them. If Kafka keeps its segment metadata itself, start a broker node and repeat"
        )
    segments = spooled_stored()
    failures: list[str] = []
    advance = progress("writing manifests", None)
    async with session.storage.restore_segments.within(WHOLE_TRASH_S).open(
        topic=name,
        topic_id=target.source_topic_id,
        reasons=reasons,
        target_topic=new_name,
        target_topic_id=target.topic_id,
        cluster_id=trash.state.cluster_id,
        external=bool(target.kafka_cluster_id),
    ) as pages:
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
    partitions = _partitions(planned)
    if partitions and not target.kafka_cluster_id:
        await _create(session, new_name, target.topic_id, partitions)
    return Restored(
        topic_id=target.topic_id,
        kafka_cluster_id=target.kafka_cluster_id,
        partitions=partitions,
        failures=failures,
    )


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
    if result.reason:
        raise InvalidRequestError(
            f"{result.message}; the segments wait in the trash as topic {name!r}, for `aquifer trash restore {shell_arguments(name)}`"
        )
    gaps = [
        Gap(restored.partition, gap.start, gap.stop)
        for restored in partitions
        for gap in restored.gaps
    ]
    await session.metadata.accept_gaps(topic_id, gaps)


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


def _nothing(name: str, topic_id: str | None) -> RemoteResourceNotFoundError:
    with_id = f" with id {topic_id}" if topic_id else ""
    return RemoteResourceNotFoundError(
        f"the trash has nothing of that kind from a topic {name!r}{with_id}; see `aquifer trash list`"
    )


def _only_whole(name: str) -> RemoteResourceNotFoundError:
    return RemoteResourceNotFoundError(
        f"a deleted topic returns whole and under its own name; run `aquifer trash restore {shell_arguments(name)}`"
    )
