"""Finds remote segments: by id through listings, or all finished ones of a topic."""

from typing import Final

import typer
from aquifer.common.v1 import partition_pb2, segment_pb2
from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid

from aquifer_admin.cluster.lookup import in_parallel, read_segments, read_segments_of_all
from aquifer_admin.cluster.topic_lookup import locate_partitions
from aquifer_admin.services.connection import Role, Session

FINISHED: Final = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED


async def finished_segments(
    session: Session, topic: str, partition: int | None, topic_id: str | None = None
) -> list[segment_pb2.RemoteLogSegmentMetadata]:
    """Finished segments of a topic, or of one partition of it.

    Raises:
        RemoteResourceNotFoundError: there is no such topic or partition.
    """
    peer = session.peer(Role.METADATA)
    found = await locate_partitions(session, topic, partition, topic_id)
    listings = await read_segments_of_all(peer, found)
    return [each for listing in listings for each in listing if each.state == FINISHED]


async def find_segment(
    session: Session, segment_id: str, topic: str | None, partition: int | None
) -> segment_pb2.RemoteLogSegmentMetadata:
    """Searches the listings for an id, in all topics unless one is given.

    Raises:
        RemoteResourceNotFoundError: the segment was not found.
        BadParameter: the id is invalid.
    """
    check_id(segment_id)
    peer = session.peer(Role.METADATA)

    async def search(
        where: partition_pb2.TopicIdPartition,
    ) -> segment_pb2.RemoteLogSegmentMetadata | None:
        listing = await read_segments(peer, where)
        return next((each for each in listing if each.segment_id.id == segment_id), None)

    searched = await partitions_to_search(session, topic, partition)
    for found in await in_parallel(search(where) for where in searched):
        if found is not None:
            return found
    raise unknown_segment(segment_id)


async def partitions_to_search(
    session: Session, topic: str | None, partition: int | None
) -> list[partition_pb2.TopicIdPartition]:
    """The partitions to search; all of them if no topic is given.

    Raises:
        RemoteResourceNotFoundError: there is no such topic or partition.
        BadParameter: a partition without topic.
    """
    if topic is None and partition is not None:
        raise typer.BadParameter("--partition requires --topic")
    return await locate_partitions(session, topic, partition)


def deleted_partition(
    topic: str | None, topic_id: str, partition: int | None
) -> partition_pb2.TopicIdPartition:
    """Builds a deleted topic's partition from the arguments alone.

    Raises:
        BadParameter: a required option is missing.
    """
    check_id(topic_id)
    if topic is None or partition is None:
        raise typer.BadParameter("--topic-id requires --topic and --partition")
    return partition_pb2.TopicIdPartition(topic=topic, topic_id=topic_id, partition=partition)


def check_id(segment_id: str) -> None:
    """Reject an invalid id.

    Raises:
        BadParameter: not 22 characters of URL-safe base64.
    """
    try:
        KafkaUuid.parse(segment_id)
    except InvalidRequestError as error:
        raise typer.BadParameter(f"{error.message}; `aquifer segments list` shows ids") from error


def unknown_segment(segment_id: str) -> RemoteResourceNotFoundError:
    """The error for a segment that was not found."""
    return RemoteResourceNotFoundError(
        f"segment {segment_id} was not found in the topics searched; see `aquifer segments list TOPIC`",
        reason=ErrorReason.SEGMENT_NOT_FOUND,
        metadata={"segmentId": segment_id},
    )
