"""Values of read replicas <-> messages."""

from aquifer.metadata.v1 import read_replica_service_pb2 as pb
from aquifer_core.cluster_metadata.read_replica import SourceRange, SourceTopic

from aquifer_rpc.convert import uuid_from_pb
from aquifer_rpc.convert.health import gap_from_pb, gap_to_pb


def source_topic_to_pb(topic: SourceTopic) -> pb.SourceTopic:
    return pb.SourceTopic(**topic._asdict() | {"topic_id": str(topic.topic_id)})


def source_topic_from_pb(message: pb.SourceTopic) -> SourceTopic:
    topic_id = uuid_from_pb(message.topic_id, "topic_id")
    return SourceTopic(topic_id, message.name, message.partitions, message.leader_epoch)


def source_range_to_pb(source_range: SourceRange) -> pb.SourceRange:
    gaps = map(gap_to_pb, source_range.gaps)
    return pb.SourceRange(**source_range._asdict() | {"gaps": gaps})


def source_range_from_pb(message: pb.SourceRange) -> SourceRange:
    return SourceRange(
        message.start_offset,
        message.end_offset,
        message.last_epoch,
        message.next_epoch,
        message.max_timestamp_ms,
        tuple(map(gap_from_pb, message.gaps)),
    )
