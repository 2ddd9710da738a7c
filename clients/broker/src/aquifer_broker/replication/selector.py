"""What a partition needs to know to choose a consumer's preferred read replica (KIP-392)."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property

from aquifer_core.cluster_metadata.topology import PartitionInfo

from aquifer_broker.cluster.topic_kind import Placement, kind_of, tail_brokers
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.protocol.client import Client


@dataclass(kw_only=True)
class RackConsumer:
    """A consumer that has set `client.rack`.

    Attributes:
        has_zone: Its client id names a zone, so Metadata has already sent it to a broker there.
        has_selector: The broker has a `replica.selector.class`.
    """

    view: ClusterView
    rack: str
    client: Client
    has_zone: bool
    has_selector: bool
    is_like_kafkajs: bool
    _placements: dict[str, Placement] = field(default_factory=dict, init=False)

    @cached_property
    def tail_brokers(self) -> Sequence[int]:
        """The brokers in its rack that can serve coordinated partitions."""
        return tail_brokers(self.view, self.client.listener).get(self.rack, ())

    def shown_replicas(self, topic_name: str, info: PartitionInfo) -> Sequence[int]:
        """The replicas that Metadata lists for a client without a zone."""
        if topic_name not in self._placements:
            if (topic := self.view.topic(topic_name)) is None:
                return ()
            kind = kind_of(topic.configs)
            self._placements[topic_name] = kind.placement(self.view, topic, self.client.listener)
        return self._placements[topic_name](info).replicas

    def is_near(self, broker_id: int) -> bool:
        """Whether a broker is in its rack, and serves."""
        broker = self.view.brokers.get(broker_id)
        return bool(
            broker and broker.alive and broker.rack == self.rack and not broker.is_withdrawn
        )
