"""Values of read replicas <-> messages."""

from aquifer.metadata.v1 import read_replica_service_pb2 as pb
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.read_replica import SourceRange, SourceTopic

from aquifer_rpc.convert import uuid_from_pb


def source_topic_to_pb(topic: SourceTopic) -> pb.SourceTopic:
    """The message of a topic."""
    return pb.SourceTopic(**topic._asdict() | {"topic_id": str(topic.topic_id)})


def source_topic_from_pb(message: pb.SourceTopic) -> SourceTopic:
    """Raises `InvalidRequestError` for an invalid id."""
    topic_id = uuid_from_pb(message.topic_id, "topic_id")
    return SourceTopic(topic_id, message.name, message.partitions, message.leader_epoch)


def source_range_to_pb(found: SourceRange) -> pb.SourceRange:
    """The message of a range."""
    return pb.SourceRange(**found._asdict() | {"gaps": [gap._asdict() for gap in found.gaps]})


def source_range_from_pb(message: pb.SourceRange) -> SourceRange:
    """The range in a message."""
    return SourceRange(
        message.start_offset,
        message.end_offset,
        message.last_epoch,
        message.next_epoch,
        message.max_timestamp_ms,
        tuple(Gap(g.partition, g.start_offset, g.end_offset, g.accepted) for g in message.gaps),
    )
