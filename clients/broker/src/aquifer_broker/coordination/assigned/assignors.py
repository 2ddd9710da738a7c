"""Server-side partition assignors.

A *pool* is the partitions of all topics that have the same subscribers, so any of those members can
take any of them. A member's *load* is the number of its partitions in all pools.
"""

import heapq
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from itertools import chain, cycle
from typing import Final

from aquifer_core.ids import KafkaUuid

PartitionKey = tuple[KafkaUuid, int]
Assignment = dict[str, set[PartitionKey]]
Subscriptions = Mapping[str, Mapping[KafkaUuid, int]]
"""For each member, the partition count of each subscribed topic. Equal subscriptions should be one object."""

# Mixed subscriptions can need very many rounds. The assignment is valid after each.
_MAX_BALANCING_STEPS: Final = 1_000_000


def by_topic(partitions: Iterable[PartitionKey]) -> dict[KafkaUuid, list[int]]:
    """Groups partition numbers by topic, in order."""
    topics: dict[KafkaUuid, list[int]] = {}
    for topic_id, number in sorted(
        partitions, key=lambda partition: (partition[0].raw, partition[1])
    ):
        topics.setdefault(topic_id, []).append(number)
    return topics


def uniform(subscriptions: Subscriptions, previous: Assignment) -> Assignment:
    """Evens out the members' partition counts, and moves a partition only if that improves the balance.

    Partitions stay with their `previous` owners if those still subscribe. The others go to the
    least loaded members. Then the pools are balanced in rounds, until nothing moves.
    """
    owners = {partition: member for member, owned in previous.items() for partition in owned}
    load = dict.fromkeys(subscriptions, 0)
    pools = []  # For each pool: its partitions by member, and the partitions without an owner.
    for members, partitions in _pools(subscriptions).items():
        held: dict[str, list[PartitionKey]] = {member: [] for member in members}
        unowned = []
        for partition in partitions:
            if (owner := owners.get(partition, "")) in held:
                held[owner].append(partition)
                load[owner] += 1
            else:
                unowned.append(partition)
        pools.append((held, unowned))
    # The pools with the fewest subscribers go first, because they leave the least choice.
    for held, unowned in sorted(pools, key=lambda pool: len(pool[0])):
        lightest = sorted((load[member], member) for member in held)  # A sorted list is a heap.
        for partition in unowned:
            _, member = lightest[0]
            held[member].append(partition)
            load[member] += 1
            heapq.heapreplace(lightest, (load[member], member))
    # A move in one pool changes the loads in the others, so the pools are balanced repeatedly. A
    # round visits each member of each pool, and the total of those steps is limited.
    steps_per_round = 1 + sum(len(held) for held, _ in pools)
    for _ in range(1 + _MAX_BALANCING_STEPS // steps_per_round):
        moves = sum(_balance(held, load) for held, _ in pools)
        if not moves:
            break
    assignment: Assignment = {member: set() for member in load}
    for held, _ in pools:
        for member, partitions in held.items():
            assignment[member].update(partitions)
    return assignment


def _balance(held: dict[str, list[PartitionKey]], load: dict[str, int]) -> int:
    """Moves a pool's partitions from its most loaded members to its least, until they differ by at most one.

    `held` has each member's partitions in the pool. It updates `held` and `load`, and returns the
    number of moves.
    """
    # The members' order breaks ties. The negated load puts the heaviest on top of its heap.
    heaviest = [(-load[member], order, member) for order, member in enumerate(held) if held[member]]
    lightest = [(load[member], order, member) for order, member in enumerate(held)]
    heapq.heapify(heaviest)
    heapq.heapify(lightest)
    moves = 0
    while heaviest:
        (_, source_order, source), (_, target_order, target) = heaviest[0], lightest[0]
        if load[source] - load[target] <= 1:
            break
        held[target].append(held[source].pop())
        load[source] -= 1
        load[target] += 1
        moves += 1
        heapq.heapreplace(lightest, (load[target], target_order, target))
        heapq.heappop(heaviest)
        if held[source]:
            heapq.heappush(heaviest, (-load[source], source_order, source))
    return moves


def ranges(subscriptions: Subscriptions, previous: Assignment) -> Assignment:
    """Gives each member a contiguous range of each topic, so that equal topics are co-partitioned."""
    assignment: Assignment = {member: set() for member in subscriptions}
    for members, partitions in _pools(subscriptions).items():
        for topic_id, numbers in by_topic(partitions).items():
            # Each member gets `size` partitions, and the first `extra` members get one more.
            size, extra = divmod(len(numbers), len(members))
            for index, member in enumerate(members[: len(numbers)]):
                start = index * size + min(index, extra)
                end = start + size + (1 if index < extra else 0)
                assignment[member].update((topic_id, number) for number in numbers[start:end])
    return assignment


def simple(subscriptions: Subscriptions, previous: Assignment) -> Assignment:
    """Assigns a share group like `uniform`, but members left without a partition share one."""
    assignment = uniform(subscriptions, previous)
    for members, partitions in _pools(subscriptions).items():
        pool = set(partitions)
        idle = [member for member in members if pool.isdisjoint(assignment[member])]
        for member, partition in zip(idle, cycle(partitions)):
            assignment[member].add(partition)
    return assignment


def _pools(subscriptions: Subscriptions) -> dict[tuple[str, ...], list[PartitionKey]]:
    """Groups the partitions into pools, and returns each pool under the tuple of its subscribers.

    Members with equal subscriptions share one subscription object. The work is done once per
    object instead of once per member, and `id(topics)` identifies the object.
    """
    # A subscription is given by its `id`, and a topic by its topic id and partition count.
    members_by_subscription: defaultdict[int, list[str]] = defaultdict(list)
    subscriptions_by_topic: defaultdict[tuple[KafkaUuid, int], list[int]] = defaultdict(list)
    for member, topics in subscriptions.items():
        if id(topics) not in members_by_subscription:
            for topic in topics.items():
                subscriptions_by_topic[topic].append(id(topics))
        members_by_subscription[id(topics)].append(member)
    # Topics that are in the same subscriptions form one pool.
    pool_by_subscriptions: defaultdict[tuple[int, ...], list[PartitionKey]] = defaultdict(list)
    for (topic_id, count), subscription_ids in subscriptions_by_topic.items():
        pool_by_subscriptions[tuple(subscription_ids)].extend(
            (topic_id, number) for number in range(count)
        )
    member_order = {member: position for position, member in enumerate(subscriptions)}
    pools: dict[tuple[str, ...], list[PartitionKey]] = {}
    for pool_subscriptions, pool in pool_by_subscriptions.items():
        if not pool:
            continue
        member_lists = [members_by_subscription[key] for key in pool_subscriptions]
        subscribers = chain.from_iterable(member_lists)
        members = tuple(sorted(subscribers, key=member_order.__getitem__))
        # Sorting by partition number interleaves the topics. Balancing moves partitions from the
        # end of a member's list, and so spreads every topic over the members.
        pools[members] = sorted(pool, key=lambda partition: partition[1])
    return pools


ASSIGNORS: Final[Mapping[str, Callable[[Subscriptions, Assignment], Assignment]]] = {
    "uniform": uniform,
    "range": ranges,
    "simple": simple,
}
