"""What a partition needs to know to choose a consumer's preferred read replica (KIP-392)."""

import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from aquifer_core.cluster_metadata.topology import PartitionInfo
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.cluster.topic_kind import Placement, kind_of, tail_brokers
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.protocol.client import Client, Referral

REFERRAL_INTERVAL_S: Final = 60.0
"""How long a consumer is served here after it has declined referrals. A consumer that has followed a
referral returns only after five minutes.
"""
_MAX_REFERRALS: Final = 3
"""Any consumer comes back now and then, as after an error or a rebalance."""


@dataclass(kw_only=True)
class RackConsumer:
    """A consumer that has set `client.rack`.

    A *referral* is a response that sends the consumer to a preferred read replica which Metadata
    does not list as a replica.

    Attributes:
        has_zone: The client id names a zone, so Metadata has already sent the consumer to a broker
            there.
        has_selector: This broker has a `replica.selector.class`.
    """

    view: ClusterView
    rack: str
    client: Client
    correlation_id: int
    has_zone: bool
    has_selector: bool
    is_like_kafkajs: bool
    _placements: dict[str, Placement] = field(default_factory=dict, init=False)

    @cached_property
    def tail_brokers(self) -> Sequence[int]:
        """The brokers in its rack that can serve coordinated partitions."""
        return tail_brokers(self.view, self.client.listener).get(self.rack, ())

    def shown_replicas(self, topic_name: str, info: PartitionInfo) -> Sequence[int]:
        """Returns the replicas of a partition that Metadata lists for a client without a zone."""
        if topic_name not in self._placements:
            if (topic := self.view.topic(topic_name)) is None:
                return ()
            kind = kind_of(topic.configs)
            self._placements[topic_name] = kind.placement(self.view, topic, self.client.listener)
        return self._placements[topic_name](info).replicas

    def has_declined(self, partition: TopicIdPartition) -> bool:
        """Whether the consumer keeps coming straight back after referrals."""
        return self._earlier_referrals(partition) >= _MAX_REFERRALS

    def note_referral(self, partition: TopicIdPartition) -> None:
        """Records that this fetch gives the consumer a referral."""
        attempts = self._earlier_referrals(partition) + 1
        self.client.referrals[partition] = Referral(self.correlation_id, time.monotonic(), attempts)

    def _earlier_referrals(self, partition: TopicIdPartition) -> int:
        """Counts the recent referrals of a partition by fetches before this one.

        One fetch can read a partition several times, so the last referral may be this fetch's own.
        """
        last = self.client.referrals.get(partition)
        if last is None or time.monotonic() >= last.time_s + REFERRAL_INTERVAL_S:
            return 0
        is_from_this_fetch = last.correlation_id == self.correlation_id
        return last.attempts - 1 if is_from_this_fetch else last.attempts

    def is_near(self, broker_id: int) -> bool:
        """Whether a broker is in the consumer's rack, is alive and has not withdrawn."""
        broker = self.view.brokers.get(broker_id)
        return bool(
            broker and broker.alive and broker.rack == self.rack and not broker.is_withdrawn
        )
