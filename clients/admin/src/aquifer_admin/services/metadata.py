"""The metadata service, with the few operations that only the command needs."""

from collections.abc import Mapping
from typing import Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.kafka_cluster_service_pb2 import KafkaTopic
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata import topology
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_FEATURE, READ_REPLICA_OF
from aquifer_core.errors import InvalidRequestError
from aquifer_rpc.convert.cluster import topic_from_pb, update_from_pb
from aquifer_rpc.kafka_reports import ReportedBroker

from aquifer_admin.services.peer import Peer

Snapshot = topology.ClusterUpdate
"""The brokers, topics and dynamic configs of a cluster at one moment."""
_COUNTING_S: Final = 600.0
IN_TRASH: Final = "@trash:"
"""Joins the name and the id of a hidden topic, where it must differ from the topic that has the name now."""


class Metadata(Peer, MetadataServiceClient):
    """The metadata service.

    Attributes:
        refuses_read_replica: The command is about stored data, of which a read replica has none.
    """

    refuses_read_replica = False
    _converted_topics: Mapping[bytes, topology.TopicInfo] = {}

    async def snapshot(self, *, allow_read_replica: bool = False) -> Snapshot:
        """Returns the cluster's brokers, topics and configs, including the topics in the trash.

        Raises:
            InvalidRequestError: The cluster is a read replica, `refuses_read_replica` is set, and
                `allow_read_replica` is not.
        """
        snapshot = self._convert_snapshot(await self.snapshot_message(with_hidden=True))
        if self.refuses_read_replica and not allow_read_replica and _is_read_replica(snapshot):
            raise InvalidRequestError(
                "this cluster is a read replica, which stores nothing and follows its source;"
                " give --metadata of the source, or see `aquifer status`"
            )
        return snapshot

    def _convert_snapshot(self, change: pb.WatchClusterMetadataResponse) -> Snapshot:
        """Converts a snapshot message, and reuses the topics that are unchanged since the last one.

        Converting 100,000 partitions takes a second. This removes the topics from `change`.
        """
        topics = {}
        for message in change.snapshot.topics:
            encoded = message.SerializeToString(deterministic=True)
            topics[encoded] = self._converted_topics.get(encoded) or topic_from_pb(message)
        self._converted_topics = topics
        change.snapshot.ClearField("topics")
        return update_from_pb(change).with_hosted(topics.values())

    async def kafka_reports(self) -> list[ReportedBroker]:
        """Lists the last report of every broker of Apache Kafka."""
        return await self.list_kafka_brokers()

    async def kafka_topics(self, name: str = "", *, counts: bool = False) -> list[KafkaTopic]:
        """Lists the topics with a name (empty: any) that have segments and are not the broker nodes'."""
        call = self.list_kafka_topics.within(_COUNTING_S if counts else None)
        pages = await call(topic=name, with_counts=counts)
        return [topic for page in pages for topic in page.topics]

    async def check_viewer(self, token: str, timeout_s: float) -> None:
        """Checks that a token has a viewer's rights, by making a call with it.

        Raises:
            AquiferError: The call failed. The text does not name the service.
        """
        visitor = MetadataServiceClient(self.channel, deadline_s=timeout_s, token=token)
        await visitor.describe_access_control()


def _is_read_replica(snapshot: Snapshot) -> bool:
    return any(READ_REPLICA_FEATURE in broker.features for broker in snapshot.brokers) or any(
        READ_REPLICA_OF in topic.configs for topic in snapshot.topics[:1]
    )
