"""The state of the broker nodes' metadata topic."""

from aquifer.metadata.v1 import metadata_topic_service_pb2 as pb
from aquifer.metadata.v1.metadata_topic_service_pb2_grpc import MetadataTopicServiceStub
from aquifer_core.cluster_metadata.metadata_topic import TopicState, state_of
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.errors import AquiferError
from aquifer_rpc.cluster_convert import topic_from_pb
from aquifer_rpc.errors import is_unimplemented

from aquifer_admin.services.connection import Peer


async def read_topic_in_use(peer: Peer) -> TopicInfo | None:
    """The metadata topic; None if segment metadata is in PostgreSQL."""
    stub = MetadataTopicServiceStub(peer.channel)
    try:
        response = await peer.ask(stub.DescribeMetadataTopic, pb.DescribeMetadataTopicRequest())
    except AquiferError as error:
        if isinstance(error.__cause__, AquiferError) and is_unimplemented(error.__cause__):
            return None
        raise
    topic = topic_from_pb(response.topic) if response.HasField("topic") else None
    return None if state_of(topic) is TopicState.RETIRED else topic


async def set_state(
    peer: Peer,
    topic: TopicInfo,
    source: TopicState,
    target: TopicState,
    checksum: int | None = None,
) -> None:
    """Change the state, or raise `ConcurrentUpdateError`."""
    request = pb.SetMetadataTopicStateRequest(
        topic_id=str(topic.topic_id), expected_state=source, state=target, checksum=checksum
    )
    await peer.ask(MetadataTopicServiceStub(peer.channel).SetMetadataTopicState, request)
