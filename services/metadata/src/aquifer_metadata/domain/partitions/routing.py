"""Raises a diskless partition's leader epoch whenever clients should use another broker.

Clients of a diskless partition are sent to a broker in their own zone. That broker can change when
brokers come or go, even if the partition's leader stays. Kafka's clients expect a new epoch then:
some ignore a new leader that has the old epoch, or keep their preferred replica for fetches
(KIP-392).
"""

from collections.abc import Collection
from dataclasses import replace

from aquifer_core.cluster_metadata.topology import NO_LEADER, BrokerInfo, PartitionInfo
from aquifer_core.cluster_metadata.zones import ZoneChange, by_zone, serving, zone_leader

from aquifer_metadata.domain.partitions import leadership

_Zone = tuple[tuple[int, ...], tuple[int, ...]]
"""The brokers that serve one zone and listener, before and after a change."""


class Routing:
    """Adjusts the partition changes of one transaction, given the brokers before and after it."""

    def __init__(self, before: Collection[BrokerInfo], after: Collection[BrokerInfo]) -> None:
        # The brokers that serve replicated partitions after the change.
        self._serving = {broker.broker_id for broker in serving(after, coordinated=False)}
        # The brokers that have withdrawn and are not among those.
        self._withdrawn = {
            broker.broker_id for broker in after if broker.is_withdrawn
        } - self._serving
        # For replicated partitions: each zone's serving brokers before and after the change.
        self._zones = _zones(before, after, coordinated=False)
        # For coordinated partitions: only the zones whose serving brokers have changed.
        self._changed_zones = [
            ZoneChange(old, new)
            for old, new in _zones(before, after, coordinated=True)
            if old != new
        ]

    def coordinated(self, topic: str, before: PartitionInfo, after: PartitionInfo) -> PartitionInfo:
        """Returns a coordinated partition's new state `after`, with the leader epoch that it needs.

        The epoch is raised if the clients of any zone get another broker, unless the change from
        `before` has raised it already.
        """
        if _has_leader_in_same_epoch(before, after) and self.reroutes(
            topic, after.partition, after.leader
        ):
            return _in_next_epoch(after)
        return after

    def reroutes(self, topic: str, partition: int, home: int) -> bool:
        """Whether a coordinated partition that stays at its home gets another broker in any zone."""
        for zone in self._changed_zones:
            if zone.moves(topic, partition, home):
                return home != NO_LEADER
        return False

    def replicated(
        self, before: PartitionInfo, after: PartitionInfo, *, is_diskless: bool
    ) -> PartitionInfo:
        """Returns a replicated partition's new state `after`, with the leader and epoch that it needs.

        A leader that has withdrawn gives way to a serving in-sync replica, if there is one.
        Otherwise a leader-based partition (`is_diskless`) gets a new leader epoch if the clients of
        any zone get another broker, unless the change from `before` has raised the epoch already.
        """
        if after.leader in self._withdrawn and self._serving.intersection(after.isr):
            return leadership.elected(after, self._serving, unclean=False)
        zone_broker_changes = (
            zone_leader(before, old) != zone_leader(after, new) for old, new in self._zones
        )
        if is_diskless and _has_leader_in_same_epoch(before, after) and any(zone_broker_changes):
            return _in_next_epoch(after)
        return after


def _zones(
    before: Collection[BrokerInfo], after: Collection[BrokerInfo], *, coordinated: bool
) -> set[_Zone]:
    """Returns, for each zone and listener, the ids of its serving brokers before and after a change.

    `coordinated` selects the brokers that serve coordinated partitions.
    """
    before, after = (serving(brokers, coordinated=coordinated) for brokers in (before, after))
    zones: set[_Zone] = set()
    listeners = {endpoint.listener for broker in (*before, *after) for endpoint in broker.endpoints}
    for listener in listeners:
        old, new = by_zone(before, listener), by_zone(after, listener)
        zones.update((old.get(key, ()), new.get(key, ())) for key in old.keys() | new.keys())
    return zones


def _has_leader_in_same_epoch(before: PartitionInfo, after: PartitionInfo) -> bool:
    return after.leader != NO_LEADER and after.leader_epoch == before.leader_epoch


def _in_next_epoch(partition: PartitionInfo) -> PartitionInfo:
    return replace(
        partition,
        leader_epoch=partition.leader_epoch + 1,
        partition_epoch=partition.partition_epoch + 1,
    )
