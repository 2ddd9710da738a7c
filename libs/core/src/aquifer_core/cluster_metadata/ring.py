"""The ring of brokers from which new partitions get their replicas."""

from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Sequence

from aquifer_core.cluster_metadata.topology import BrokerInfo


def rack_alternated(brokers: Iterable[BrokerInfo]) -> list[BrokerInfo]:
    """Orders brokers into the ring, which takes one broker of each rack in turn."""
    racks: dict[str, deque[BrokerInfo]] = defaultdict(deque)
    for broker in sorted(brokers, key=lambda broker: broker.broker_id):
        racks[broker.rack].append(broker)
    waiting = deque(racks[rack] for rack in sorted(racks))
    ring = []
    while waiting:
        rack = waiting.popleft()
        ring.append(rack.popleft())
        if rack:
            waiting.append(rack)
    return ring


def shifted_replicas(
    ring: Sequence[BrokerInfo], leader: int, round_: int, factor: int
) -> tuple[int, ...]:
    """Chooses the broker at position `leader` as leader, and followers that lie further on with
    each pass (`round_`) over the ring.

    Each follower goes to a rack that has the fewest of the partition's replicas.
    """
    size = len(ring)
    candidates = [
        ring[(leader + 1 + (round_ + step) % (size - 1)) % size] for step in range(size - 1)
    ]
    chosen = [ring[leader % size]]
    per_rack = Counter([chosen[0].rack])
    while len(chosen) < factor:
        follower = min(candidates, key=lambda broker: per_rack[broker.rack])
        candidates.remove(follower)
        chosen.append(follower)
        per_rack[follower.rack] += 1
    return tuple(broker.broker_id for broker in chosen)


def fixed_replicas(
    ring: Sequence[BrokerInfo], leader: int, round_: int, factor: int
) -> tuple[int, ...]:
    """Chooses the same replicas in every pass.

    Only the followers' order varies, so that they share the partitions of a failed leader.
    """
    first, *followers = shifted_replicas(ring, leader, 0, factor)
    shift = round_ % max(1, len(followers))
    return (first, *followers[shift:], *followers[:shift])
