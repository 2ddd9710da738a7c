"""The kinds of topic, and all that the broker does differently for them.

Other modules do not test for a kind. They call its members, or look up their own part by its
`sequencer`.

A partition's *placement* is the leader and replicas that Metadata shows a client, which for a
diskless topic depends on the client's zone. A coordinated partition's *home* is its leader in the
cluster's metadata. Its *zone broker* is the one broker that serves it in a given zone.
"""

import time
from bisect import bisect_left
from collections.abc import Callable, Mapping
from dataclasses import replace
from enum import Enum, auto
from typing import Final

from aquifer_core.cluster_metadata.read_replica import is_replica_topic
from aquifer_core.cluster_metadata.topology import NO_LEADER, BrokerInfo, PartitionInfo, TopicInfo
from aquifer_core.cluster_metadata.zones import (
    ZoneChange,
    by_zone,
    serving,
    zone_broker,
    zone_leader,
)
from aquifer_core.config.declared import declared_factor
from aquifer_core.config.topic import diskless_mode, is_coordinated
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.logs import LogKey, log_key
from aquifer_core.journal.shards import FIRST_SHARD
from aquifer_core.leader_epoch import LeaderEpochEntry

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.cluster.zones import client_rack
from aquifer_broker.log.base import Log
from aquifer_broker.protocol.client import Route
from aquifer_broker.protocol.dispatch import Call

_MIN_INSYNC_REPLICAS: Final = "min.insync.replicas"
# Covers the requests in flight, which keep their order. A client that refreshes only on a timer is then served again.
_REFUSAL_S: Final = 1.0

Placement = Callable[[PartitionInfo], PartitionInfo]
"""Maps a partition's state to the leader and replicas that a client is shown."""


class Sequencer(Enum):
    """What orders a partition's batches, transaction markers and deletions of records."""

    LEADER = auto()
    BATCH_COORDINATOR = auto()


class BrokerChange:
    """How two states of the brokers differ for the clients of a listener.

    Attributes:
        ids: The brokers that have changed, or have begun or ceased to serve diskless topics.
        zones: The zones whose brokers for coordinated partitions have changed.
        has_other_zones: A zone has gained its first such broker, or lost its last.
    """

    def __init__(
        self, before: Mapping[int, BrokerInfo], after: Mapping[int, BrokerInfo], listener: str
    ) -> None:
        self.before, self.after = before, after
        self.ids = {
            key for key in before.keys() | after.keys() if before.get(key) != after.get(key)
        }
        # A broker can begin or cease to serve without changing itself, when other brokers change.
        self.ids |= _serving_ids(before, coordinated=False) ^ _serving_ids(after, coordinated=False)
        # The ids of the brokers that serve coordinated partitions, by zone.
        old, new = (
            by_zone(serving(brokers.values(), coordinated=True), listener)
            for brokers in (before, after)
        )
        self.has_other_zones = old.keys() != new.keys()
        self.zones = {
            zone: ZoneChange(old.get(zone, ()), new.get(zone, ()))
            for zone in old.keys() | new.keys()
            if old.get(zone) != new.get(zone)
        }


class _Spares:
    """The brokers that pad the list of replicas which clients are shown for a coordinated topic.

    Attributes:
        count: How many replicas to show: the declared replication factor, or else the topic's own
            `min.insync.replicas`, which tools compare with the replicas. It is at least 1, and
            otherwise at most the number of serving brokers.
    """

    def __init__(self, brokers: Mapping[int, BrokerInfo], configs: Mapping[str, str]) -> None:
        text = configs.get(_MIN_INSYNC_REPLICAS, "").strip()
        wanted = declared_factor(configs) or (int(text) if text.isdecimal() else 1)
        self._ring = sorted(_serving_ids(brokers, coordinated=True)) if wanted > 1 else []
        self._by_home: dict[int, list[int]] = {}
        self.count = max(1, min(wanted, len(self._ring)))

    def of(self, home: int) -> list[int]:
        """Returns the next `count` serving brokers in the order of their ids, starting at `home` and wrapping.

        A broker that comes or goes thus affects only the few homes before it.
        """
        if home not in self._by_home:
            at = bisect_left(self._ring, home)
            self._by_home[home] = (self._ring[at:] + self._ring[:at])[: self.count]
        return self._by_home[home]


class TopicKind:
    """A classic topic, tiered or not, which works as in Kafka. The other kinds override what differs.

    Attributes:
        is_diskless: New records go to WAL files, so any broker accepts them.
        is_replicated: Its logs are on the disks of an ISR. Otherwise a broker opens them on demand, in
            memory, and they may lag until `HostedPartitions.catch_up` is called.
    """

    sequencer = Sequencer.LEADER
    is_diskless = False
    is_replicated = True

    # Who orders writes.

    def marker_broker(self, info: PartitionInfo, node_id: int) -> int:
        """The broker that takes a transaction's marker from its coordinator, `node_id`."""
        return info.leader

    def journal_key(self, topic: TopicInfo, partition: int) -> LogKey | None:
        """The log in the batch coordinator's journal that gets a partition's markers, if there is one."""
        return None

    def producer_broker(
        self, view: ClusterView, call: Call, topic: TopicInfo, info: PartitionInfo
    ) -> int:
        """The broker that a refusal of Produce names (KIP-951). With NO_LEADER the producer asks for metadata."""
        return NO_LEADER

    def has_moved(
        self, view: ClusterView, call: Call, topic: TopicInfo, info: PartitionInfo, node_id: int
    ) -> bool:
        """Whether to refuse a diskless batch because Metadata now sends its producer elsewhere."""
        return False

    # What clients see as replicas.

    def placement(
        self, view: ClusterView, topic: TopicInfo, listener: str = "", client_id: str | None = None
    ) -> Placement:
        """How a client sees the topic's partitions. Without a listener, zones are ignored."""
        return lambda info: info

    def zone_of(self, view: ClusterView, client_id: str | None) -> str | None:
        """The zone that decides a client's `placement`, if any does."""
        return client_rack(view, client_id) if self.is_diskless else None

    def is_placed_anew(
        self, change: BrokerChange, topic: TopicInfo
    ) -> Callable[[PartitionInfo], bool]:
        """Returns a test of whether `change` may alter the `placement` of a partition whose state is the same."""
        return lambda info: info.leader in change.ids or not change.ids.isdisjoint(info.replicas)

    def replication_factor(self, topic: TopicInfo) -> int | None:
        """The factor that further partitions must have; None if the topic has none."""
        return topic.partitions[0].replication_factor if topic.partitions else None

    def shown_factor(self, view: ClusterView, replication_factor: int) -> int:
        """How many replicas `placement` lists for a topic that was created with this factor."""
        return replication_factor

    def shown_defaults(self) -> Mapping[str, str]:
        """The defaults that are reported in place of the brokers', to agree with `placement`."""
        return {}

    # How it is hosted and read.

    def adopted_start(self, log: Log, recorded_start: int) -> int:
        """How far a log may follow the log start that is recorded in the remote log metadata."""
        return recorded_start

    def audited_lineage(self, log: Log) -> tuple[LeaderEpochEntry, ...]:
        """The leader epochs against which the audit checks a log's remote segments."""
        return tuple(log.leader_epochs.entries)


class _LeaderBased(TopicKind):
    """A diskless topic whose leader orders placeholders and replicates them."""

    is_diskless = True

    def placement(
        self, view: ClusterView, topic: TopicInfo, listener: str = "", client_id: str | None = None
    ) -> Placement:
        """Shows a client with a zone an in-sync replica in that zone as the leader, if there is one.

        A partition whose real leader is unavailable is shown as it is.
        """
        if (rack := client_rack(view, client_id)) is None:
            return super().placement(view, topic)
        brokers = view.brokers
        nearby = by_zone(serving(brokers.values(), coordinated=False), listener).get(rack, ())

        def place(info: PartitionInfo) -> PartitionInfo:
            leader = brokers.get(info.leader)
            if leader is None or not leader.alive or leader.endpoint(listener) is None:
                return info
            return replace(info, leader=zone_leader(info, nearby))

        return place


class _Coordinated(TopicKind):
    """A diskless topic that the batch coordinator orders. Any broker can serve it.

    The leader in the metadata is only the partition's home, which tiers it and serves share groups.
    """

    sequencer = Sequencer.BATCH_COORDINATOR
    is_diskless = True
    is_replicated = False

    def marker_broker(self, info: PartitionInfo, node_id: int) -> int:
        return node_id

    def journal_key(self, topic: TopicInfo, partition: int) -> LogKey | None:
        return log_key(topic.topic_id, partition) if topic.partition(partition) else None

    def producer_broker(
        self, view: ClusterView, call: Call, topic: TopicInfo, info: PartitionInfo
    ) -> int:
        if (rack := client_rack(view, call.request.client_id)) is None:
            return info.leader
        return zone_broker(topic.name, info, tail_brokers(view, call.client.listener).get(rack, ()))

    def has_moved(
        self, view: ClusterView, call: Call, topic: TopicInfo, info: PartitionInfo, node_id: int
    ) -> bool:
        """Whether to refuse a batch because Metadata has stopped sending its producer to this broker.

        Any broker can take a coordinated batch. But a producer that gets no refusal does not
        refresh its metadata, and would not notice a new broker for minutes.

        For each partition, the connection remembers a `Route`: whether Metadata sends this client
        here. The route is computed again when the leader epoch changes. If it led here before and
        leads elsewhere afterwards, the partition's batches are refused for `_REFUSAL_S`.
        """
        routes, key = call.client.routes, (topic.topic_id.raw, info.partition)
        route = routes.get(key)
        if route is None or route.leader_epoch != info.leader_epoch:
            is_here = self.producer_broker(view, call, topic, info) in (node_id, NO_LEADER)
            has_left = route is not None and route.is_here and not is_here
            until_s = time.monotonic() + _REFUSAL_S if has_left else 0.0
            route = routes[key] = Route(info.leader_epoch, is_here, until_s)
        return route.refused_until_s > 0 and time.monotonic() < route.refused_until_s

    def placement(
        self, view: ClusterView, topic: TopicInfo, listener: str = "", client_id: str | None = None
    ) -> Placement:
        """Shows the zone broker of the client's zone as each partition's leader, or else the home.

        A consumer may name its zone only in `client.rack`, which Metadata requests do not carry.
        Its Fetch is then answered with a preferred read replica, and Java's consumer follows that
        only to a listed replica. So for a client without a zone, the replicas are the home and the
        zone broker of every zone.

        If the topic declares a replication factor, the list is cut to that length, or padded to it
        with spare brokers. Tools would otherwise act on the difference.
        """
        brokers_by_zone = tail_brokers(view, listener)
        in_client_zone = brokers_by_zone.get(client_rack(view, client_id) or "")
        spares, factor = _Spares(view.brokers, topic.configs), declared_factor(topic.configs)

        def place(info: PartitionInfo) -> PartitionInfo:
            # Nothing changes without a home, or if there are neither zones nor spares to show.
            if info.leader == NO_LEADER or (not brokers_by_zone and spares.count <= 1):
                return info
            padding = spares.of(info.leader)
            if in_client_zone:
                leader = zone_broker(topic.name, info, in_client_zone)
                info, listed = replace(info, leader=leader, offline_replicas=()), [leader]
            else:
                zone_brokers = (
                    zone_broker(topic.name, info, ids) for ids in brokers_by_zone.values()
                )
                listed = list(dict.fromkeys((info.leader, *sorted(zone_brokers))))
            # Only a declared replication factor may cut off any of the `listed` brokers.
            count = spares.count if factor else max(len(listed), spares.count)
            replicas = tuple(dict.fromkeys((*listed, *padding)))[:count]
            return replace(info, replicas=replicas, isr=replicas)

        return place

    def is_placed_anew(
        self, change: BrokerChange, topic: TopicInfo
    ) -> Callable[[PartitionInfo], bool]:
        """Returns a test of whether a change of brokers may alter what clients are shown of a partition.

        All partitions are affected if the set of zones or the number of shown replicas changes.
        Otherwise a partition is affected if one of its own brokers, its spare brokers or its zone
        brokers has changed.
        """
        old_spares, new_spares = (
            _Spares(brokers, topic.configs) for brokers in (change.before, change.after)
        )
        if change.has_other_zones or old_spares.count != new_spares.count:
            return lambda _: True
        has_changed_broker = super().is_placed_anew(change, topic)
        return lambda info: (
            has_changed_broker(info)
            or (new_spares.count > 1 and old_spares.of(info.leader) != new_spares.of(info.leader))
            or any(
                zone_change.moves(topic.name, info.partition, info.leader)
                for zone_change in change.zones.values()
            )
        )

    def replication_factor(self, topic: TopicInfo) -> int | None:
        return declared_factor(topic.configs)

    def shown_factor(self, view: ClusterView, replication_factor: int) -> int:
        return max(1, min(replication_factor, len(_serving_ids(view.brokers, coordinated=True))))

    def shown_defaults(self) -> Mapping[str, str]:
        return {_MIN_INSYNC_REPLICAS: "1"}

    def adopted_start(self, log: Log, recorded_start: int) -> int:
        """The log start comes from the journal alone, where the manager raises it."""
        return min(recorded_start, log.log_start_offset)

    def audited_lineage(self, log: Log) -> tuple[LeaderEpochEntry, ...]:
        return ()


class _ReadReplica(TopicKind):
    """A topic of a read replica, whose home serves another cluster's tiered records and takes no writes."""

    is_replicated = False


_CLASSIC: Final = TopicKind()
_LEADER_BASED: Final = _LeaderBased()
_COORDINATED: Final = _Coordinated()
_READ_REPLICA: Final = _ReadReplica()


def kind_of(configs: Mapping[str, str]) -> TopicKind:
    """The kind of a topic with these stored configs.

    A topic that is being converted is leader-based until the conversion ends, or classic if it is compacted.
    """
    if is_coordinated(configs):
        return _COORDINATED
    if is_replica_topic(configs):
        return _READ_REPLICA
    return _CLASSIC if diskless_mode(configs) is None else _LEADER_BASED


def kind_of_log(log: Log) -> TopicKind:
    """The kind by a log's own config, which follows the cluster view with a delay.

    The log of a read replica has the config of a classic topic.
    """
    if log.config.is_coordinated:
        return _COORDINATED
    return _LEADER_BASED if log.config.diskless_enable else _CLASSIC


def has_coordinated_topics(view: ClusterView) -> bool:
    """Whether the cluster has a coordinated topic, hidden or not."""
    return any(is_coordinated(topic.configs) for topic in view.hosted_topics())


def shard_of(view: ClusterView, partition: TopicIdPartition) -> int:
    """Returns the shard of a coordinated partition, or the first shard if the partition is deleted.

    The first shard knows no other shard's logs.
    """
    topic = view.hosted_topic(partition.topic_id)
    info = topic and topic.partition(partition.partition)
    return info.shard if info else FIRST_SHARD


def tail_brokers(view: ClusterView, listener: str) -> dict[str, tuple[int, ...]]:
    """The brokers of each zone that can serve coordinated partitions through a listener."""
    return by_zone(serving(view.brokers.values(), coordinated=True), listener)


def _serving_ids(brokers: Mapping[int, BrokerInfo], *, coordinated: bool) -> set[int]:
    return {broker.broker_id for broker in serving(brokers.values(), coordinated=coordinated)}
