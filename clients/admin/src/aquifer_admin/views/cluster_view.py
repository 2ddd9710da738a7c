"""The questions that commands and the console ask of a cluster of either kind."""

from typing import Protocol

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.ids import TopicIdPartition

from aquifer_admin.cluster.managed import ManagedPartition
from aquifer_admin.cluster.topic_settings import Setting
from aquifer_admin.kafka.positions import TopicPositions
from aquifer_admin.moves.load import BrokerLoad
from aquifer_admin.segments.explanations import Explanation
from aquifer_admin.services.metadata import Snapshot


class ClusterView(Protocol):
    """A cluster as it was read at one moment. `views.lookup` chooses the implementation.

    Attributes:
        snapshot: its brokers and existing topics.
        kafka_cluster_id: None for the broker nodes; empty for Apache Kafka's topics whose cluster is unknown.
    """

    snapshot: Snapshot
    kafka_cluster_id: str | None

    def knows_settings(self, topic: TopicInfo) -> bool:
        """Whether the topic's configs and in-sync replicas are known. For Apache Kafka that takes `--bootstrap`."""

    def why_segments_unknown(self, topic: TopicInfo) -> str | None:
        """Returns a clause if the metadata service does not keep the topic's segments.

        What it lists then proves nothing.
        """

    async def settings(self, topic: TopicInfo) -> list[Setting]:
        """Lists all settings of a topic whose settings are known, with their sources."""

    async def advice(self, topic: TopicInfo) -> str | None:
        """Says how to free the topic's disks, like `Retention.advice`; None also if its settings are unknown."""

    async def broker_loads(self) -> list[BrokerLoad]:
        """Lists the brokers by rack and id, with what each one holds."""

    async def tiering_states(self, topic: str = "") -> list[ManagedPartition]:
        """Lists the tiered partitions of the topics with a name, or of all."""

    async def tiering_state(self, where: TopicIdPartition) -> ManagedPartition:
        """Describes how one partition is tiered."""

    async def explain(
        self, where: TopicIdPartition, offset: int | None, segment_id: str | None = None
    ) -> list[Explanation]:
        """Explains an offset, a remote segment, or else the segments that most need an explanation.

        Raises:
            RemoteResourceNotFoundError: metadata does not have the segment.
        """

    async def group_offsets(self, topic: TopicInfo) -> TopicPositions:
        """Lists the offsets of the groups in a topic whose settings are known."""
