"""Converts share state to and from protobuf."""

from aquifer.metadata.v1 import group_state_service_pb2 as pb
from aquifer_core.cluster_metadata.groups import DeliveryRange, ShareState
from aquifer_core.ids import KafkaUuid


def share_state_to_pb(state: ShareState) -> pb.ShareState:
    return pb.ShareState(
        topic_id=str(state.topic_id),
        partition=state.partition,
        start_offset=state.start_offset,
        ranges=[pb.DeliveryRange(**delivery._asdict()) for delivery in state.ranges],
    )


def share_state_from_pb(message: pb.ShareState) -> ShareState:
    return ShareState(
        topic_id=KafkaUuid.parse(message.topic_id),
        partition=message.partition,
        start_offset=message.start_offset,
        ranges=tuple(
            DeliveryRange(span.first_offset, span.last_offset, span.delivery_count, span.complete)
            for span in message.ranges
        ),
    )
