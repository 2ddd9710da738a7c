"""Which broker serves a diskless partition to the clients of a zone.

Brokers present the chosen broker to those clients as the partition's leader. The metadata service
makes the same choice, and raises the leader epoch when the choice changes.

The choice uses rendezvous hashing: each candidate's *rank* is a hash of its id and a key, and the
highest rank wins.
"""

from collections.abc import Collection, Iterable
from functools import partial
from hashlib import blake2b

from aquifer_core.cluster_metadata.topology import COORDINATED_FEATURE, BrokerInfo, PartitionInfo


def serving(brokers: Iterable[BrokerInfo], *, coordinated: bool) -> list[BrokerInfo]:
    """Returns the live brokers that should serve clients.

    With `coordinated`, only the brokers that support coordinated topics count.

    A withdrawn broker has asked that other brokers serve its clients, so it is left out. If all
    the brokers have withdrawn, all are returned.
    """
    live = [
        broker
        for broker in brokers
        if broker.alive and (not coordinated or COORDINATED_FEATURE in broker.features)
    ]
    return [broker for broker in live if not broker.is_withdrawn] or live


def by_zone(brokers: Iterable[BrokerInfo], listener: str) -> dict[str, tuple[int, ...]]:
    """Returns the sorted broker ids of each zone (rack), without brokers that lack a rack or the listener."""
    zones: dict[str, list[int]] = {}
    for broker in brokers:
        if broker.rack and broker.endpoint(listener):
            zones.setdefault(broker.rack, []).append(broker.broker_id)
    return {zone: tuple(sorted(ids)) for zone, ids in zones.items()}


def zone_broker(topic: str, partition: PartitionInfo, brokers: Collection[int]) -> int:
    """Returns which of a zone's `brokers` serves a coordinated partition.

    The partition's leader serves if it is in the zone, or if the zone has no brokers. Otherwise a
    hash of the partition's name picks one of the zone's brokers. This spreads the partitions, and
    only one broker in each zone has to follow a given partition's log.
    """
    if not brokers or partition.leader in brokers:
        return partition.leader
    return _highest_ranked(_name(topic, partition.partition), brokers)


class ZoneChange:
    """Tells which coordinated partitions get another `zone_broker` when the brokers of a zone change.

    Attributes:
        is_empty: The brokers are the same.
    """

    def __init__(self, before: Collection[int], after: Collection[int]) -> None:
        self._before, self._after = frozenset(before), frozenset(after)
        self._stayed = self._before & self._after
        self._changed = self._before ^ self._after
        self.is_empty = not self._changed

    def moves(self, topic: str, partition: int, leader: int) -> bool:
        """Whether the change makes another broker serve a partition to the zone's clients.

        The partition has the same `leader` before and after the change. `_changed` has the brokers
        that joined or left the zone, and `_stayed` has the zone's other brokers.
        """
        if self.is_empty or leader in self._stayed:
            # Nothing changed, or the leader is in the zone and serves it before and after.
            return False
        key = _name(topic, partition)
        if leader in self._changed or not self._stayed:
            # Make the choice of `zone_broker` for the old and for the new brokers, and compare.
            chosen_before, chosen_after = (
                leader if leader in brokers or not brokers else _highest_ranked(key, brokers)
                for brokers in (self._before, self._after)
            )
            return chosen_before != chosen_after
        # The leader is outside the zone, so the broker with the highest rank serves. If that is a
        # broker that stayed, the choice is the same as before. A few hashes usually show this.
        best_changed_rank = max([_rank(key, broker_id) for broker_id in self._changed])
        for broker_id in self._stayed:  # noqa: SIM110 (a generator would take half of the time)
            if _rank(key, broker_id) > best_changed_rank:
                return False
        return True


def _name(topic: str, partition: int) -> bytes:
    return f"{topic}/{partition}".encode()


def _highest_ranked(name: bytes, brokers: Collection[int]) -> int:
    return max(brokers, key=partial(_rank, name))


def _rank(name: bytes, broker_id: int) -> bytes:
    return blake2b(b"%d/%s" % (broker_id, name), digest_size=8).digest()


def zone_leader(partition: PartitionInfo, brokers: Collection[int]) -> int:
    """Returns which of a zone's `brokers` serves a leader-based partition.

    The real leader serves if it is an in-sync replica in the zone, or if the zone has no in-sync
    replica. Otherwise rendezvous hashing picks one of the zone's in-sync replicas.

    The hash uses the leader's id instead of the partition's name. All diskless partitions of one
    leader have the same followers, so the same broker in the zone serves all of them. That broker's
    WAL files then hold batches for few leaders, and need few commit requests.
    """
    candidates = [replica for replica in partition.isr if replica in brokers]
    if not candidates or partition.leader in candidates:
        return partition.leader
    return max(
        candidates, key=lambda replica: blake2b(b"%d/%d" % (partition.leader, replica)).digest()
    )
