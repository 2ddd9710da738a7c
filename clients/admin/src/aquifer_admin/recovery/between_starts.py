"""Makes a restore return exactly the records between the two starts of each partition."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from typing import Any, Final

from aquifer.storage.v1.segment_trash_service_pb2 import DeletedPart
from aquifer_core.cluster_metadata.gaps import merged, offsets_text, without
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_core.segment import RemoteLogSegmentMetadata as Segment
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.convert import segment_metadata_to_pb, tip_to_pb

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.output.progress import Advance
from aquifer_admin.services.metadata import Metadata, Snapshot
from aquifer_admin.trash.in_place import Starts, end_grace

_COPY_ROUNDS: Final = 3
_SEGMENTS_PER_REQUEST: Final = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoredPartition:
    """What a partition has got from the trash. `gaps` are the offsets in between that the trash lacked."""

    partition: int
    segments: int
    start_offset: int
    end_offset: int
    gaps: Sequence[range]


async def copy_in_place(
    metadata: Metadata,
    restoring: Callable[..., AbstractAsyncContextManager[Any]],
    starts: Sequence[Starts],
    advance: Advance,
) -> list[str]:
    """Copies the deleted records in segments that the topic still has, and returns the failures. Segments may be merged meanwhile."""
    failures: list[str] = []
    for each in (each for each in starts if each.offsets):
        tried: set[KafkaUuid] = set()
        for _ in range(_COPY_ROUNDS):
            # The newest first, because expiration moves whole ones to the trash from the other end, and that needs no copy.
            segments = [
                segment
                for segment in reversed(await metadata.segments(each.where))
                if _has_deleted_records(segment, each) and segment.segment_id.id not in tried
            ]
            if not segments:
                break
            tried.update(segment.segment_id.id for segment in segments)
            parts = [
                DeletedPart(
                    metadata=segment_metadata_to_pb(segment), log_start_offset=each.log_start_offset
                )
                for segment in segments
            ]
            for first in range(0, len(parts), _SEGMENTS_PER_REQUEST):
                async with restoring(parts=parts[first : first + _SEGMENTS_PER_REQUEST]) as pages:
                    async for page in pages:
                        failures += page.failures
                        advance(len(page.segments))
    return failures


def _has_deleted_records(segment: Segment, starts: Starts) -> bool:
    is_whole = segment.state is not RemoteLogSegmentState.COPY_SEGMENT_STARTED
    return (
        is_whole
        and segment.broker_id != REPLACED_BROKER_ID
        and segment.start_offset < starts.log_start_offset
        and segment.end_offset >= starts.recorded.kept_start_offset
    )


async def cut_at_kept_starts(
    metadata: Metadata,
    target: TopicIdPartition,
    partitions: Sequence[RestoredPartition],
    starts: Sequence[Starts],
) -> list[RestoredPartition]:
    """Starts each partition at its source's kept start, if its first segment also has older records. Those have had their time."""
    kept = {each.where.partition: each.recorded.kept_start_offset for each in starts}
    raised = {
        TopicIdPartition(target.topic_id, target.topic, each.partition): offset
        for each in partitions
        if each.start_offset < (offset := kept.get(each.partition, 0)) <= each.end_offset
    }
    await in_parallel(
        metadata.update_earliest_log_offset(
            topic_id_partition=tip_to_pb(where), offset=offset, leader_epoch=0
        )
        for where, offset in raised.items()
    )
    await end_grace(metadata, raised, ())
    offsets = {where.partition: offset for where, offset in raised.items()}
    return [
        replace(each, start_offset=start, gaps=without(each.gaps, [range(start)]))
        for each in partitions
        for start in [offsets.get(each.partition, each.start_offset)]
    ]


def missing_offsets(
    partitions: Sequence[RestoredPartition], starts: Sequence[Starts], snapshot: Snapshot
) -> Iterator[str]:
    """Yields a clause for the deleted offsets of each partition that did not return, unless their loss was accepted before."""
    restored = {each.partition: each for each in partitions}
    sources = {each.where.partition: each for each in starts}
    topics = {topic.topic_id: topic for topic in (*snapshot.topics, *snapshot.hidden_topics)}
    for number in sorted(restored.keys() | sources.keys()):
        got, source = restored.get(number), sources.get(number)
        span = [range(got.start_offset, got.end_offset + 1)] if got else []
        missing = list(got.gaps) if got else []
        if source is not None and source.recorded.kept_until_ms:
            firsts = [each.start for each in (*span, source.offsets) if each]
            firsts += [source.recorded.owed_offset] * source.recorded.HasField("owed_offset")
            missing += (
                without([range(min(firsts), source.log_start_offset)], span) if firsts else []
            )
            gaps = topic.gaps if (topic := topics.get(source.where.topic_id)) else ()
            missing = without(
                missing, (gap.offsets for gap in gaps if gap.partition == number and gap.accepted)
            )
        for offsets in merged(missing):
            cause = "they are in no segment, and not in the trash"
            if source is not None and offsets[-1] in source.untiered:
                cause = "they stay in the trash, because an open transaction or an outage keeps them from being tiered; see `aquifer status`, and then restore them under another name"
            yield f"offsets {offsets_text(offsets)} of partition {number}: {cause}"


def handed_over(
    partitions: Sequence[RestoredPartition], starts: Sequence[Starts]
) -> dict[TopicIdPartition, int]:
    """Returns the offsets below which the source has handed everything over."""
    restored = {each.partition: each for each in partitions}
    return {
        source.where: min([got.end_offset + 1, *(gap.start for gap in got.gaps)])
        for source in starts
        if (got := restored.get(source.where.partition))
        and got.start_offset <= (source.offsets.start if source.offsets else got.start_offset)
    }
