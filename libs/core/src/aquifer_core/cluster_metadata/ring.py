"""The ring of brokers from which new partitions get their replicas.

The ring is a circular order of the brokers that alternates between racks. Consecutive partitions
get consecutive positions in it as their leaders. `round_` counts the completed passes over the
ring, and `factor` is the replication factor.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Sequence

from aquifer_core.cluster_metadata.topology import BrokerInfo


def rack_alternated(brokers: Iterable[BrokerInfo]) -> list[BrokerInfo]:
    """Orders brokers into the ring, which takes one broker of each rack in turn."""
    racks: dict[str, deque[BrokerInfo]] = defaultdict(deque)
    for broker in sorted(brokers, key=lambda broker: broker.broker_id):
        racks[broker.rack].append(broker)
    racks_with_brokers_left = deque(racks[rack] for rack in sorted(racks))
    ring = []
    while racks_with_brokers_left:
        rack = racks_with_brokers_left.popleft()
        ring.append(rack.popleft())
        if rack:
            racks_with_brokers_left.append(rack)
    return ring


def shifted_replicas(
    ring: Sequence[BrokerInfo], leader: int, round_: int, factor: int
) -> tuple[int, ...]:
    """Returns a partition's broker ids, beginning with the broker at ring position `leader`.

    Each follower is the first remaining candidate in a rack that has the fewest of the partition's
    replicas. The order of the candidates changes with `round_`, so that a leader gets different
    followers in each pass over the ring.
    """
    size = len(ring)
    # The candidates are all brokers but the leader, in ring order after the leader, and rotated by
    # `round_`. With the ring A B C D and the leader A, round 0 gives B C D and round 1 gives C D B.
    candidates = [
        ring[(leader + 1 + (round_ + step) % (size - 1)) % size] for step in range(size - 1)
    ]
    chosen = [ring[leader % size]]
    replicas_per_rack = Counter([chosen[0].rack])
    while len(chosen) < factor:
        follower = min(candidates, key=lambda broker: replicas_per_rack[broker.rack])
        candidates.remove(follower)
        chosen.append(follower)
        replicas_per_rack[follower.rack] += 1
    return tuple(broker.broker_id for broker in chosen)


def fixed_replicas(
    ring: Sequence[BrokerInfo], leader: int, round_: int, factor: int
) -> tuple[int, ...]:
    """Returns a partition's broker ids, with the same followers for a leader in every pass.

    Only the order of the followers rotates with `round_`. The first follower takes over if the
    leader fails, so the rotation spreads a failed leader's partitions over all its followers.
    """
    leader_id, *followers = shifted_replicas(ring, leader, 0, factor)
    shift = round_ % max(1, len(followers))
    return (leader_id, *followers[shift:], *followers[:shift])
