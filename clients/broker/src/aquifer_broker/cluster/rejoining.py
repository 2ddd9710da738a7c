"""Tells when a broker is back in its ISRs, so that a rollout or a node drain may stop the next one."""

import structlog
from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo
from aquifer_core.ids import KafkaUuid

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.view import ClusterView

logger = structlog.get_logger(__name__)


class Rejoining:
    """Tracks the ISRs that this broker has not been in since it last registered.

    Leaving an ISR later does not count. Under overload every broker leaves some, and clients would
    find no ready broker to bootstrap from.
    """

    def __init__(self, node_id: int, view: ClusterView) -> None:
        self._node_id = node_id
        self._view = view
        # The registration and the view's version for which `_is_complete` was last computed.
        self._broker_epoch = -1
        self._version = -1
        # The (topic id, partition) of the ISRs that this broker has yet to join.
        self._missing: list[tuple[KafkaUuid, int]] = []
        self._is_complete = False

    def is_complete(self) -> bool:
        """Whether this broker holds a lease, and has joined every ISR that can take it now."""
        view = self._view
        if view.broker_epoch < 0 or not self._is_alive(self._node_id):
            return False
        if view.version != self._version:
            self._version = view.version
            self._update()
        return self._is_complete

    def _update(self) -> None:
        """Drops from `_missing` the partitions whose ISR this broker has joined, and sets `_is_complete`.

        A new registration first refills `_missing`. An ISR that cannot be joined now is not waited
        for.
        """
        view = self._view
        is_new_registration = view.broker_epoch != self._broker_epoch
        if is_new_registration:
            self._broker_epoch = view.broker_epoch
            self._missing = [
                (topic.topic_id, info.partition)
                for topic, info in view.hosted_partitions()
                if self._is_missing_from(info) and kind_of(topic.configs).is_replicated
            ]
        missing: dict[tuple[KafkaUuid, int], PartitionInfo] = {}
        for topic_id, partition in self._missing:
            hosted = view.hosted_topic(topic_id)
            current = hosted.partition(partition) if hosted else None
            if current and self._is_missing_from(current):
                missing[topic_id, partition] = current
        self._missing = list(missing)
        joinable_count = sum(map(self._can_join, missing.values()))
        # Only a change between catching up and being in sync is logged.
        if joinable_count and (is_new_registration or self._is_complete):
            logger.info("broker_catching_up", partitions=joinable_count)
        elif not joinable_count and not self._is_complete:
            logger.info("broker_in_sync", unavailable_partitions=len(missing))
        self._is_complete = not joinable_count

    def _is_missing_from(self, info: PartitionInfo) -> bool:
        """Whether this broker is a replica outside the ISR. One that a reassignment is adding does not count yet."""
        node_id = self._node_id
        return node_id in info.replicas and node_id not in (*info.isr, *info.adding_replicas)

    def _can_join(self, info: PartitionInfo) -> bool:
        """Whether this broker can join the partition's ISR by itself.

        It cannot if it would have to wait for an absent broker, for a new disk, or for a recovering
        leader, which may need the store.
        """
        if self._node_id in info.offline_replicas or info.leader_recovering:
            return False
        if info.leader != NO_LEADER:
            return True
        # Without a leader, the election may be waiting for any replica that is absent or offline.
        return not info.offline_replicas and all(map(self._is_alive, info.replicas))

    def _is_alive(self, broker_id: int) -> bool:
        broker = self._view.brokers.get(broker_id)
        return broker is not None and broker.alive
