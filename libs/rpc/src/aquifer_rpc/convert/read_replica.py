"""Converts what a read replica learns about its source cluster to and from protobuf."""

from aquifer.metadata.v1 import read_replica_service_pb2 as pb
from aquifer_core.cluster_metadata.read_replica import SourceRange, SourceTopic

from aquifer_rpc.convert import uuid_from_pb
from aquifer_rpc.convert.health import gap_from_pb, gap_to_pb


def source_topic_to_pb(topic: SourceTopic) -> pb.SourceTopic:
    fields = topic._asdict()
    fields["topic_id"] = str(topic.topic_id)
    return pb.SourceTopic(**fields)


def source_topic_from_pb(message: pb.SourceTopic) -> SourceTopic:
    topic_id = uuid_from_pb(message.topic_id, "topic_id")
    is_protected = message.is_protected if message.HasField("is_protected") else None
    return SourceTopic(
        topic_id, message.name, message.partitions, message.leader_epoch, is_protected
    )


def source_range_to_pb(source_range: SourceRange) -> pb.SourceRange:
    return pb.SourceRange(
        start_offset=source_range.start_offset,
        end_offset=source_range.end_offset,
        last_epoch=source_range.last_epoch,
        next_epoch=source_range.next_epoch,
        max_timestamp_ms=source_range.max_timestamp_ms,
        gaps=map(gap_to_pb, source_range.gaps),
        unknown=not source_range.is_known,
        # An epoch of -1 means that no leader is known, and is sent as an absent field.
        leader_epoch=source_range.leader_epoch if source_range.leader_epoch >= 0 else None,
        later_epochs=dict(source_range.later_epochs),
    )


def source_range_from_pb(message: pb.SourceRange) -> SourceRange:
    return SourceRange(
        message.start_offset,
        message.end_offset,
        message.last_epoch,
        message.next_epoch,
        message.max_timestamp_ms,
        tuple(map(gap_from_pb, message.gaps)),
        is_known=not message.unknown,
        leader_epoch=message.leader_epoch if message.HasField("leader_epoch") else -1,
        later_epochs=tuple(sorted(message.later_epochs.items())),
    )
