"""Converts share state to and from protobuf."""

from aquifer.metadata.v1 import group_state_service_pb2 as pb
from aquifer_core.cluster_metadata.groups import DeliveryRange, ShareState
from aquifer_core.ids import KafkaUuid


def share_state_to_pb(state: ShareState) -> pb.ShareState:
    """The message for a state."""
    return pb.ShareState(
        topic_id=str(state.topic_id),
        partition=state.partition,
        start_offset=state.start_offset,
        ranges=[pb.DeliveryRange(**delivery._asdict()) for delivery in state.ranges],
    )


def share_state_from_pb(message: pb.ShareState) -> ShareState:
    """The state in a message."""
    return ShareState(
        topic_id=KafkaUuid.parse(message.topic_id),
        partition=message.partition,
        start_offset=message.start_offset,
        ranges=tuple(
            DeliveryRange(
                delivery.first_offset,
                delivery.last_offset,
                delivery.delivery_count,
                delivery.complete,
            )
            for delivery in message.ranges
        ),
    )
