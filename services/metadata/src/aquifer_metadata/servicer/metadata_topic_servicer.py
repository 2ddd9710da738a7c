"""gRPC servicer of MetadataTopicService.

The metadata topic is a Kafka topic that can hold the metadata of remote segments in place of
PostgreSQL. These RPCs create it, and move the metadata between the two.
"""

from collections.abc import AsyncIterator

from aquifer.metadata.v1 import metadata_topic_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2 import Broker
from aquifer.metadata.v1.metadata_topic_service_pb2_grpc import MetadataTopicServiceServicer
from aquifer_core.cluster_metadata.metadata_topic import PartitionSnapshot, TopicState
from aquifer_core.errors import InvalidRequestError
from aquifer_rpc import convert
from aquifer_rpc.convert.cluster import broker_to_pb, new_topic_from_pb, topic_to_pb

from aquifer_metadata.domain.metadata_topic import MetadataTopicStore


class MetadataTopicServicer(MetadataTopicServiceServicer):
    """Serves a MetadataTopicStore."""

    def __init__(self, store: MetadataTopicStore) -> None:
        self._store = store

    async def DescribeMetadataTopic(
        self, request: pb.DescribeMetadataTopicRequest, context: object
    ) -> pb.DescribeMetadataTopicResponse:
        """Returns the metadata topic, if it exists, and the endpoints of the live brokers."""
        topic, brokers = await self._store.describe()
        return pb.DescribeMetadataTopicResponse(
            topic=topic_to_pb(topic) if topic else None,
            brokers=[
                Broker(broker_id=broker.broker_id, endpoints=broker_to_pb(broker).endpoints)
                for broker in brokers
            ],
        )

    async def CreateMetadataTopic(
        self, request: pb.CreateMetadataTopicRequest, context: object
    ) -> pb.CreateMetadataTopicResponse:
        await self._store.create(
            new_topic_from_pb(request.topic), validate_only=request.validate_only
        )
        return pb.CreateMetadataTopicResponse()

    async def ActivateMetadataTopic(
        self, request: pb.ActivateMetadataTopicRequest, context: object
    ) -> pb.ActivateMetadataTopicResponse:
        topic_id = convert.uuid_from_pb(request.topic_id, "topic_id")
        await self._store.set_state(topic_id, TopicState.NEW, TopicState.ACTIVE, None)
        return pb.ActivateMetadataTopicResponse()

    async def GetPartitionDeletion(
        self, request: pb.GetPartitionDeletionRequest, context: object
    ) -> pb.GetPartitionDeletionResponse:
        state, version = await self._store.deletion(convert.tip_from_pb(request.topic_id_partition))
        return pb.GetPartitionDeletionResponse(
            state=None if state is None else convert.partition_delete_state_to_pb(state),
            version=version,
        )

    async def BeginMetadataExport(
        self, request: pb.BeginMetadataExportRequest, context: object
    ) -> pb.BeginMetadataExportResponse:
        await self._store.begin_export(new_topic_from_pb(request.topic))
        return pb.BeginMetadataExportResponse()

    async def ListClusterPartitions(
        self, request: pb.ListClusterPartitionsRequest, context: object
    ) -> AsyncIterator[pb.ListClusterPartitionsResponse]:
        for tip, version, leader_epoch in await self._store.partitions():
            yield pb.ListClusterPartitionsResponse(
                topic_id_partition=convert.tip_to_pb(tip),
                version=version,
                leader_epoch=leader_epoch,
            )

    async def ReplacePartitionMetadata(
        self, request: pb.ReplacePartitionMetadataRequest, context: object
    ) -> pb.ReplacePartitionMetadataResponse:
        """Stores a page of a partition's segment metadata, if the topic is in the expected state."""
        has_start = request.HasField("earliest_log_offset")
        page = PartitionSnapshot(
            topic_id_partition=convert.tip_from_pb(request.topic_id_partition),
            segments=[convert.segment_metadata_from_pb(segment) for segment in request.segments],
            earliest_log_offset=request.earliest_log_offset if has_start else None,
            highest_offsets=dict(request.highest_offsets),
        )
        topic_id = convert.uuid_from_pb(request.topic_id, "topic_id")
        await self._store.replace(topic_id, _state(request.expected_state), page)
        return pb.ReplacePartitionMetadataResponse()

    async def SetMetadataTopicState(
        self, request: pb.SetMetadataTopicStateRequest, context: object
    ) -> pb.SetMetadataTopicStateResponse:
        await self._store.set_state(
            convert.uuid_from_pb(request.topic_id, "topic_id"),
            _state(request.expected_state),
            _state(request.state),
            request.checksum if request.HasField("checksum") else None,
        )
        return pb.SetMetadataTopicStateResponse()


def _state(name: str) -> TopicState:
    if name not in tuple(TopicState):
        raise InvalidRequestError(f"unknown state {name!r}; use one of {', '.join(TopicState)}")
    return TopicState(name)
