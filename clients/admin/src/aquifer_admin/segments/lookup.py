"""Finds remote segments, with their manifests, histories and managers."""

from collections.abc import Sequence
from typing import Final

from aquifer.common.v1 import partition_pb2, segment_pb2
from aquifer.metadata.v1.remote_log_metadata_service_pb2 import SegmentEvent
from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid

from aquifer_admin.cluster.lookup import in_parallel, read_segments, read_segments_of_all
from aquifer_admin.cluster.managed import managers_of
from aquifer_admin.cluster.topic_lookup import locate_partitions
from aquifer_admin.output.errors import UsageError
from aquifer_admin.services.connection import Session
from aquifer_admin.services.manager import Manager

FINISHED: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED


async def finished_segments(
    session: Session, topic: str, partition: int | None, topic_id: str | None = None
) -> list[segment_pb2.RemoteLogSegmentMetadata]:
    """Finished segments of a topic, or of one partition of it.

    Raises:
        RemoteResourceNotFoundError: there is no such topic or partition.
    """
    peer = session.metadata
    found = await locate_partitions(session, topic, partition, topic_id)
    listings = await read_segments_of_all(peer, found)
    return [segment for listing in listings for segment in listing if segment.state == FINISHED]


async def find_segment(
    session: Session, segment_id: str, topic: str | None, partition: int | None
) -> segment_pb2.RemoteLogSegmentMetadata:
    """Searches the listings for an id, in all topics unless one is given.

    Raises:
        RemoteResourceNotFoundError: the segment was not found.
        UsageError: the id is invalid.
    """
    _check_id(segment_id)
    peer = session.metadata

    async def search(
        where: partition_pb2.TopicIdPartition,
    ) -> segment_pb2.RemoteLogSegmentMetadata | None:
        listing = await read_segments(peer, where)
        return next((segment for segment in listing if segment.segment_id.id == segment_id), None)

    searched = await _partitions_to_search(session, topic, partition)
    for found in await in_parallel(search(where) for where in searched):
        if found is not None:
            return found
    raise _unknown_segment(segment_id)


async def find_manifest(
    session: Session, metadata: segment_pb2.RemoteLogSegmentMetadata
) -> segment_pb2.StoredSegment | None:
    """None if the store lacks it: the copy is incomplete, or metadata and store disagree."""
    try:
        return (await session.storage.describe_segment(metadata=metadata)).segment
    except RemoteResourceNotFoundError:
        return None


async def find_history(
    session: Session,
    segment_id: str,
    topic: str | None,
    partition: int | None,
    topic_id: str | None,
) -> tuple[partition_pb2.TopicIdPartition, Sequence[SegmentEvent]]:
    """A segment's partition and state changes, even after its deletion. A deleted topic needs `topic_id`.

    Raises:
        RemoteResourceNotFoundError: the segment was not found.
        UsageError: an id is invalid, or a required option is missing.
    """
    _check_id(segment_id)
    searched = (
        await _partitions_to_search(session, topic, partition)
        if topic_id is None
        else [deleted_partition(topic, topic_id, partition)]
    )
    for where in searched:
        named = segment_pb2.RemoteLogSegmentId(topic_id_partition=where, id=segment_id)
        if events := (await session.metadata.get_segment_history(segment_id=named)).events:
            return where, events
    raise _unknown_segment(segment_id)


async def manager_for(session: Session, where: partition_pb2.TopicIdPartition) -> Manager:
    """The manager of the partition's leader, or any manager if it has none."""
    known = await managers_of(session, where)
    return known[0][0] if known else session.managers[0]


async def _partitions_to_search(
    session: Session, topic: str | None, partition: int | None
) -> list[partition_pb2.TopicIdPartition]:
    """The partitions to search; all of them if no topic is given.

    Raises:
        RemoteResourceNotFoundError: there is no such topic or partition.
        UsageError: a partition without topic.
    """
    if topic is None and partition is not None:
        raise UsageError("--partition requires --topic")
    return await locate_partitions(session, topic, partition)


def deleted_partition(
    topic: str | None, topic_id: str, partition: int | None
) -> partition_pb2.TopicIdPartition:
    """Builds a deleted topic's partition from the arguments alone.

    Raises:
        UsageError: a required option is missing.
    """
    _check_id(topic_id)
    if topic is None or partition is None:
        raise UsageError("--topic-id requires --topic and --partition")
    return partition_pb2.TopicIdPartition(topic=topic, topic_id=topic_id, partition=partition)


def _check_id(segment_id: str) -> None:
    """Reject an invalid id.

    Raises:
        UsageError: not 22 characters of URL-safe base64.
    """
    try:
        KafkaUuid.parse(segment_id)
    except InvalidRequestError as error:
        raise UsageError(f"{error.message}; `aquifer segments list TOPIC` shows ids") from error


def _unknown_segment(segment_id: str) -> RemoteResourceNotFoundError:
    """The error for a segment that was not found."""
    return RemoteResourceNotFoundError(
        f"segment {segment_id} was not found in the topics searched; see `aquifer segments list TOPIC`",
        reason=ErrorReason.SEGMENT_NOT_FOUND,
        metadata={"segmentId": segment_id},
    )
