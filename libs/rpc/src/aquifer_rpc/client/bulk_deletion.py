"""The call that records deletions in bulk, which the Python client and the storage service share."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from aquifer.metadata.v1.remote_log_metadata_service_pb2 import RecordSegmentDeletionsRequest
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.ids import KafkaUuid, TopicIdPartition

from aquifer_rpc import convert
from aquifer_rpc.client.calls import call_unary

if TYPE_CHECKING:
    from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import (
        RemoteLogMetadataServiceAsyncStub,
    )


async def record_deletions(
    stub: RemoteLogMetadataServiceAsyncStub,
    partition: TopicIdPartition,
    ids: Sequence[KafkaUuid],
    step: DeletionStep,
) -> bool:
    """Records a step for segments of a partition; see `send_deletions`."""
    return await send_deletions(stub, deletions_request(partition, ids, step))


def deletions_request(
    partition: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
) -> RecordSegmentDeletionsRequest:
    """Builds the request for a step."""
    return RecordSegmentDeletionsRequest(
        topic_id_partition=convert.tip_to_pb(partition),
        segment_ids=map(str, ids),
        state=convert.segment_state_to_pb(step.state),
        reason=step.reason,
        event_timestamp_ms=step.event_timestamp_ms,
        broker_id=step.broker_id,
        kafka_leader_epoch=step.kafka_leader_epoch,
        leader_epoch=step.leader_epoch,
    )


async def send_deletions(
    stub: RemoteLogMetadataServiceAsyncStub, request: RecordSegmentDeletionsRequest
) -> bool:
    """Calls `RecordSegmentDeletions`, and returns whether the service has recorded them."""
    return (await call_unary(stub.RecordSegmentDeletions, request)).is_recorded
