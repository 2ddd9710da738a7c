"""Finds remote segments, with their manifests, histories and managers."""

from collections.abc import Sequence
from typing import Final

from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.metadata_manager import SegmentEvent
from aquifer_core.segment import RemoteLogSegmentMetadata, StoredSegment
from aquifer_core.state import RemoteLogSegmentState

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.cluster.managed import managers_of
from aquifer_admin.cluster.topic_lookup import locate_partitions
from aquifer_admin.output.errors import UsageError
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Manager

FINISHED: Final = RemoteLogSegmentState.COPY_SEGMENT_FINISHED


async def find_segment(
    session: Session, segment_id: str, topic: str | None, partition: int | None
) -> RemoteLogSegmentMetadata:
    """Returns the metadata of the segment with an id. All topics are searched unless one is given.

    Raises:
        RemoteResourceNotFoundError: The segment was not found.
        UsageError: The id is invalid.
    """
    _parse_id(segment_id)  # Raises for an invalid id.
    searched = await _partitions_to_search(session, topic, partition)
    listings = (session.metadata.segments(where, segment_id=segment_id) for where in searched)
    for listing in await in_parallel(listings):
        if listing:
            return listing[0]
    raise _unknown_segment(segment_id)


async def find_manifest(
    session: Session, metadata: RemoteLogSegmentMetadata
) -> StoredSegment | None:
    """Reads a segment's manifest; None if the store lacks it, because the copy is incomplete or
    metadata and store disagree.
    """
    try:
        return await session.storage.manifest(metadata)
    except RemoteResourceNotFoundError:
        return None


async def find_history(
    session: Session,
    segment_id: str,
    topic: str | None,
    partition: int | None,
    topic_id: str | None,
) -> tuple[TopicIdPartition, Sequence[SegmentEvent]]:
    """A segment's partition and state changes, even after its deletion. A deleted topic needs `topic_id`.

    Raises:
        RemoteResourceNotFoundError: the segment was not found.
        UsageError: an id is invalid, or a required option is missing.
    """
    parsed_id = _parse_id(segment_id)
    searched = (
        await _partitions_to_search(session, topic, partition)
        if topic_id is None
        else [deleted_partition(topic, topic_id, partition)]
    )
    for where in searched:
        if events := await session.metadata.segment_history(RemoteLogSegmentId(where, parsed_id)):
            return where, events
    raise _unknown_segment(segment_id)


async def manager_for(session: Session, where: TopicIdPartition) -> Manager:
    """The manager of the partition's leader, or any manager if it has none."""
    known = await managers_of(session, where)
    return known[0][0] if known else session.managers[0]


async def _partitions_to_search(
    session: Session, topic: str | None, partition: int | None
) -> list[TopicIdPartition]:
    if topic is None and partition is not None:
        raise UsageError("--partition requires --topic")
    return await locate_partitions(session, topic, partition)


def deleted_partition(topic: str | None, topic_id: str, partition: int | None) -> TopicIdPartition:
    """Builds a deleted topic's partition from the arguments alone.

    Raises:
        UsageError: a required option is missing.
    """
    parsed_id = _parse_id(topic_id)
    if topic is None or partition is None:
        raise UsageError("--topic-id requires --topic and --partition")
    return TopicIdPartition(parsed_id, topic, partition)


def _parse_id(text: str) -> KafkaUuid:
    try:
        return KafkaUuid.parse(text)
    except InvalidRequestError as error:
        raise UsageError(f"{error.message}; `aquifer segments list TOPIC` shows ids") from error


def _unknown_segment(segment_id: str) -> RemoteResourceNotFoundError:
    return RemoteResourceNotFoundError(
        f"segment {segment_id} was not found in the topics searched; see `aquifer segments list TOPIC`. If Apache"
        " Kafka keeps its metadata itself, add --topic",
        reason=ErrorReason.SEGMENT_NOT_FOUND,
        metadata={"segmentId": segment_id},
    )
