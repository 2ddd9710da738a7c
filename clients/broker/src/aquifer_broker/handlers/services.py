"""Dependencies of the request handlers."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final

from aquifer_core.cluster_metadata import internal_topics
from aquifer_core.cluster_metadata.topology import NO_LEADER, TopicInfo
from aquifer_core.ids import KafkaUuid
from aquifer_core.ports import Clock

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.topic_kind import Sequencer, kind_of
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.coordination.coordinator import UnifiedCoordinator
from aquifer_broker.coordination.group_placement import GroupPlacement
from aquifer_broker.coordination.producer_ids import ProducerIdAllocator
from aquifer_broker.diskless.windows import ProducerWindows
from aquifer_broker.diskless.writer import WalWriter
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.log.manager import LogManager
from aquifer_broker.peers.client import PeerClient
from aquifer_broker.peers.identity import PeerIdentity
from aquifer_broker.protocol.budget import ResponseBudget
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import TopicKey
from aquifer_broker.quotas.cache import QuotaCache
from aquifer_broker.replication.manager import ReplicaManager
from aquifer_broker.security.components import Security
from aquifer_broker.share.manager import ShareManager
from aquifer_broker.tiering.reads.hot_traffic import HotTraffic
from aquifer_broker.tiering.reads.interface import RemoteLog
from aquifer_broker.transactions.components import Transactions

INTERNAL_TOPICS: Final = internal_topics.INTERNAL_TOPICS
"""Kafka's own topics, which clients may not write to."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerServices:
    """The parts of a running broker that the handlers use.

    Attributes:
        remote: None without tiering.
        wal_writers: Empty without tiering.
        source_cluster_id: Set only on a read replica.
        wait_for_topics: Set only on a read replica. It waits for topics that the source cluster has
            just created.
    """

    current_config: Callable[[], BrokerConfig]
    clock: Clock
    view: ClusterView
    metadata: ClusterMetadata
    logs: LogManager
    partitions: HostedPartitions
    placement: GroupPlacement
    groups: UnifiedCoordinator
    shares: ShareManager
    producer_ids: ProducerIdAllocator
    response_budget: ResponseBudget
    security: Security
    quotas: QuotaCache
    identity: PeerIdentity
    peers: PeerClient
    replication: ReplicaManager
    transactions: Transactions
    remote: RemoteLog | None
    wal_writers: Mapping[Sequencer, WalWriter]
    windows: ProducerWindows | None = None
    hot: HotTraffic
    source_cluster_id: str | None = None
    wait_for_topics: Callable[[Collection[str]], Awaitable[None]] | None = None

    @property
    def config(self) -> BrokerConfig:
        """The configuration with the dynamic settings in force."""
        return self.current_config()

    def sends_away(self, topic: TopicInfo, partition: int) -> bool:
        """Whether the clients of a diskless partition must go elsewhere, because this broker has withdrawn or left."""
        if not self.view.is_draining or not kind_of(topic.configs).is_diskless:
            return False
        info = topic.partition(partition)
        return info is not None and info.leader not in (NO_LEADER, self.config.node_id)

    def sender_of(self, call: Call) -> int | None:
        """The id of the broker that sent a request; None for any other client."""
        return self.identity.sender(call.client, call.request.client_id)

    def find_topic(self, key: TopicKey) -> TopicInfo | None:
        """The topic with a name or an id."""
        if isinstance(key, str):
            return self.view.topic(key)
        return None if key is None else self.view.topic_by_id(KafkaUuid(key.bytes))


class ApiHandler:
    """The base of the handlers that need nothing but the services."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services
