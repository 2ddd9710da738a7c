"""Describes partitions for Metadata responses, and caches the descriptions in their wire format.

An *audience* is all clients of one API version, listener and zone. They share a description,
because authorization is by topic and happens elsewhere. A partition's *placement* is the leader and
the replicas that clients are shown, which for a diskless topic depend on the live brokers.
"""

from array import array
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.topology import NO_LEADER, BrokerInfo, PartitionInfo, TopicInfo
from aquifer_core.ids import KafkaUuid
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import BrokerChange, kind_of
from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.protocol.codec import array_element_encoder, join_array
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.messages.responses import MetadataResponsePartition
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.protocol.writer import Encoded

_MAX_BYTES: Final = 64 << 20
"""Enough for about ten audiences of 100,000 partitions."""
_ENTRY_BYTES: Final = 600
_PARTITION_BYTES: Final = 16
_PATH: Final = ("topics", "partitions")


class _Audience(NamedTuple):
    """The clients that are shown the same."""

    version: int
    listener: str
    zone: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class DescribedPartitions:
    """The partitions of a topic as one audience sees them, given the states of the `topic` and the `brokers`.

    Attributes:
        bounds: Where each partition begins in `encoded`, and where the last one ends.
        leaders: The leader that is shown for each partition.
    """

    topic: TopicInfo
    brokers: Mapping[int, BrokerInfo]
    encoded: Encoded
    bounds: Sequence[int]
    leaders: Sequence[int]

    @property
    def size_bytes(self) -> int:
        """The approximate memory that it takes."""
        return _ENTRY_BYTES + len(self.encoded) + _PARTITION_BYTES * len(self.leaders)


class MetadataCache:
    """Keeps the descriptions of the most recently requested topics.

    After a change, only the affected partitions are described again.
    """

    def __init__(self, view: ClusterView, max_bytes: int = _MAX_BYTES) -> None:
        self._view = view
        self._max_bytes = max_bytes
        self._size_bytes = 0
        # Topic id -> audience -> description. The least recently used topic comes first.
        self._topics: OrderedDict[KafkaUuid, dict[_Audience, DescribedPartitions]] = OrderedDict()
        # Listener -> the last comparison of two states of the brokers, which all topics share.
        self._broker_changes: dict[str, BrokerChange] = {}
        view.on_change(self._forget_deleted)

    async def partitions(self, topic: TopicInfo, call: Call) -> DescribedPartitions:
        """Returns a topic's encoded partitions for a request's sender, from the cache if it is current."""
        zone = kind_of(topic.configs).zone_of(self._view, call.request.client_id)
        audience = _Audience(call.version, call.client.listener, zone)
        cached = self._topics.get(topic.topic_id, {}).get(audience)
        if cached is not None and cached.topic is topic and cached.brokers is self._view.brokers:
            self._topics.move_to_end(topic.topic_id)
            return cached
        described = await self._describe(topic, call, cached)
        # The topic may have been deleted during the await.
        if self._view.topic_by_id(topic.topic_id) is not None:
            self._keep(audience, described)
        return described

    async def _describe(
        self, topic: TopicInfo, call: Call, known: DescribedPartitions | None
    ) -> DescribedPartitions:
        """Encodes a topic's partitions. Unchanged ones are copied from `known`, the cached description."""
        view, listener = self._view, call.client.listener
        brokers = view.brokers
        place = kind_of(topic.configs).placement(view, topic, listener, call.request.client_id)
        encode = array_element_encoder(ApiKey.METADATA, call.version, _PATH)
        is_current = self._is_current_predicate(topic, known, listener)

        def describe(index: int) -> tuple[bytes, int]:
            """Returns a partition's encoded entry and the leader that the entry shows."""
            if known is not None and is_current(index):
                start, end = known.bounds[index : index + 2]
                return known.encoded[start:end], known.leaders[index]
            entry = partition_entry(brokers, place(topic.partitions[index]), listener)
            return encode(entry), entry["leader_id"]

        results = await call.pace.map(describe, range(len(topic.partitions)))
        elements = [element for element, _ in results]
        encoded = join_array(ApiKey.METADATA, call.version, elements)
        array_prefix_bytes = len(encoded) - sum(map(len, elements))
        return DescribedPartitions(
            topic=topic,
            brokers=brokers,
            encoded=encoded,
            bounds=array("I", accumulate(map(len, elements), initial=array_prefix_bytes)),
            leaders=array("i", (leader for _, leader in results)),
        )

    def _is_current_predicate(
        self, topic: TopicInfo, cached: DescribedPartitions | None, listener: str
    ) -> Callable[[int], bool]:
        """Returns a predicate that says whether the `cached` description of a partition still holds.

        The predicate takes the partition's index. A description holds if the topic's configs and
        the partition's state are the same, and no change of brokers affects its placement.
        """
        if cached is None or cached.topic.configs != topic.configs:
            return lambda _: False
        cached_partitions = cached.topic.partitions
        # Tests whether a change of brokers affects a partition; None if the brokers are the same.
        is_placed_anew = None
        if cached.brokers is not self._view.brokers:
            change = self._broker_change(cached.brokers, listener)
            is_placed_anew = kind_of(topic.configs).is_placed_anew(change, topic)

        def is_current(index: int) -> bool:
            info = topic.partitions[index]
            is_same = index < len(cached_partitions) and (
                cached_partitions[index] is info or cached_partitions[index] == info
            )
            return is_same and not (is_placed_anew and is_placed_anew(info))

        return is_current

    def _broker_change(self, before: Mapping[int, BrokerInfo], listener: str) -> BrokerChange:
        change, after = self._broker_changes.get(listener), self._view.brokers
        if change is None or change.before is not before or change.after is not after:
            change = self._broker_changes[listener] = BrokerChange(before, after, listener)
        return change

    def _keep(self, audience: _Audience, described: DescribedPartitions) -> None:
        """Caches a description, and evicts the least recently used topics while the cache is too big."""
        topic_id = described.topic.topic_id
        audiences = self._topics.setdefault(topic_id, {})
        if (replaced := audiences.get(audience)) is not None:
            self._size_bytes -= replaced.size_bytes
        audiences[audience] = described
        self._size_bytes += described.size_bytes
        self._topics.move_to_end(topic_id)
        while self._size_bytes > self._max_bytes:
            self._forget(next(iter(self._topics)))

    def _forget_deleted(self, change: ClusterChange) -> None:
        for topic in change.deleted_topics:
            self._forget(topic.topic_id)

    def _forget(self, topic_id: KafkaUuid) -> None:
        for described in self._topics.pop(topic_id, {}).values():
            self._size_bytes -= described.size_bytes


def partition_entry(
    brokers: Mapping[int, BrokerInfo], partition: PartitionInfo, listener: str
) -> MetadataResponsePartition:
    """A partition as the clients of a listener see it."""
    leader = brokers.get(partition.leader)
    error = ErrorCode.none
    if partition.leader == NO_LEADER or leader is None or not leader.alive:
        error = ErrorCode.leader_not_available
    elif leader.endpoint(listener) is None:
        error = ErrorCode.listener_not_found
    offline = [
        broker_id
        for broker_id in partition.replicas
        if broker_id in partition.offline_replicas
        or broker_id not in brokers
        or not brokers[broker_id].alive
    ]
    return {
        "error_code": error,
        "partition_index": partition.partition,
        "leader_id": partition.leader if error is ErrorCode.none else NO_LEADER,
        "leader_epoch": partition.leader_epoch,
        "replica_nodes": partition.replicas,
        "isr_nodes": partition.isr,
        "offline_replicas": offline,
    }
