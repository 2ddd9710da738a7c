"""Creates and replicates the metadata topic, and keeps a broker from starting on the wrong back end.

The metadata of remote segments is kept either in PostgreSQL or in this Kafka topic, and all tiering
brokers of a cluster must agree on which.
"""

from collections.abc import Sequence
from typing import Final

import structlog
from aquifer.metadata.v1.metadata_topic_service_pb2 import CreateMetadataTopicRequest
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_core.cluster_metadata.metadata_topic import (
    METADATA_TOPIC_FEATURE,
    USE_POSTGRESQL,
    USE_TOPIC,
    TopicState,
    find_metadata_topic,
    state_of,
)
from aquifer_core.cluster_metadata.topology import BrokerInfo, PartitionInfo
from aquifer_core.errors import InvalidConfigurationError, InvalidRequestError, PreconditionError
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert.cluster import new_topic_to_pb
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.view import ClusterView

logger = structlog.get_logger(__name__)

_VISIBLE_WAIT_S: Final = 10.0


def check_topic_unused(view: ClusterView) -> None:
    """Raise `InvalidConfigurationError` if the cluster uses the topic. During a move, either setting may start."""
    if state_of(find_metadata_topic(view.topics.values())) in (TopicState.NEW, TopicState.ACTIVE):
        raise InvalidConfigurationError(
            f"this cluster has its segment metadata in the metadata topic; {USE_TOPIC}."
            " To change that, run `aquifer metadata import --bootstrap-server HOST:PORT` afterwards"
        )


class MetadataTopicKeeper:
    """Creates the metadata topic.

    The first broker may be alone when it does, so `loop` adds replicas as others join.
    """

    def __init__(
        self,
        config: TopicManagerConfig,
        channel: Channel,
        *,
        node_id: int,
        view: ClusterView,
        cluster: ClusterMetadata,
    ) -> None:
        self._config = config
        self._service = MetadataServiceClient(channel)
        self._node_id = node_id
        self._view = view
        self._cluster = cluster
        self.loop = SupervisedLoop("metadata topic replicas", self._add_replicas, interval_s=1.0)

    async def check(self) -> None:
        """Raises `InvalidConfigurationError` if this broker must not use the metadata topic.

        If the topic is in use, it must match this broker's settings. If it is not in use, this
        broker must be able to create the topic, and every other live tiering broker must be
        configured to use the topic too.
        """
        topic = find_metadata_topic(self._view.topics.values())
        if topic is not None and state_of(topic) is not TopicState.RETIRED:
            self._config.check_matches(topic)
            return
        await self._create(validate_only=True)
        for broker in self._view.live_brokers():
            is_tiering_peer = broker.broker_log_address and broker.broker_id != self._node_id
            if is_tiering_peer and METADATA_TOPIC_FEATURE not in broker.features:
                raise InvalidConfigurationError(
                    f"broker {broker.broker_id} does not use the metadata topic; {USE_POSTGRESQL}"
                )

    async def create(self) -> None:
        """Create the topic if it is missing. The broker must be registered."""
        await self._create(validate_only=False)
        await self._view.wait_until(
            lambda: find_metadata_topic(self._view.topics.values()) is not None, _VISIBLE_WAIT_S
        )
        await self.check()  # another broker may have created it with other settings
        if (brokers := len(self._view.brokers)) < self._config.replication_factor:
            logger.warning(
                "metadata_topic_lacks_brokers",
                brokers=brokers,
                replication_factor=self._config.replication_factor,
            )

    async def _create(self, *, validate_only: bool) -> None:
        request = CreateMetadataTopicRequest(
            topic=new_topic_to_pb(self._config.new_topic()), validate_only=validate_only
        )
        try:
            await self._service.create_metadata_topic.send(request)
        except PreconditionError as error:
            raise InvalidConfigurationError(error.message) from error
        except InvalidRequestError as error:
            raise InvalidConfigurationError(f"remote.log.metadata.topic.*: {error}") from error

    async def _add_replicas(self) -> None:
        """Reassigns the topic's partitions that have fewer replicas than wanted and possible.

        Only the first live broker that uses the topic does this. Partitions that are being
        reassigned already are skipped.
        """
        topic = find_metadata_topic(self._view.topics.values())
        live = [broker for broker in self._view.live_brokers() if not broker.is_stateless]
        keepers = [broker.broker_id for broker in live if METADATA_TOPIC_FEATURE in broker.features]
        is_first_keeper = bool(keepers) and keepers[0] == self._node_id
        if topic is None or not is_first_keeper:
            return
        factor = min(self._config.replication_factor, len(live))
        targets = {
            (topic.name, partition.partition): _extended(partition, live, factor)
            for partition in topic.partitions
            if len(partition.replicas) < factor and not partition.target_replicas
        }
        if targets:
            for result in await self._cluster.reassign(targets):
                if result.error is not None:
                    raise InvalidRequestError(
                        f"cannot add replicas to {topic.name}: {result.error}"
                    )


def _extended(partition: PartitionInfo, live: Sequence[BrokerInfo], factor: int) -> tuple[int, ...]:
    """Returns a partition's replicas, extended to `factor` brokers from `live`.

    Brokers in unused racks are preferred. The choice and the order vary with the partition number,
    which spreads the replicas and the preferred leaders.
    """
    replicas = set(partition.replicas)
    while len(replicas) < factor:
        racks = {broker.rack for broker in live if broker.broker_id in replicas}
        free = [broker for broker in live if broker.broker_id not in replicas]
        in_unused_racks = [broker for broker in free if broker.rack not in racks]
        candidates = in_unused_racks or free
        replicas.add(candidates[partition.partition % len(candidates)].broker_id)
    ordered, first = sorted(replicas), partition.partition % factor
    return (*ordered[first:], *ordered[:first])
