"""The state of the broker nodes' metadata topic."""

from aquifer_core.cluster_metadata.metadata_topic import TopicState, state_of
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_rpc.convert.cluster import topic_from_pb

from aquifer_admin.services.metadata import Metadata


async def read_topic_in_use(metadata: Metadata) -> TopicInfo | None:
    """The metadata topic; None if segment metadata is in PostgreSQL."""
    response = await metadata.describe_metadata_topic()
    topic = topic_from_pb(response.topic) if response.HasField("topic") else None
    return None if state_of(topic) is TopicState.RETIRED else topic


async def set_state(
    metadata: Metadata,
    topic: TopicInfo,
    source: TopicState,
    target: TopicState,
    checksum: int | None = None,
) -> None:
    """Change the state, or raise `ConcurrentUpdateError`."""
    await metadata.set_metadata_topic_state(
        topic_id=str(topic.topic_id), expected_state=source, state=target, checksum=checksum
    )
