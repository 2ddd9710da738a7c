"""Server-side partition assignors."""

import heapq
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from itertools import cycle
from typing import Final

from aquifer_core.ids import KafkaUuid

PartitionKey = tuple[KafkaUuid, int]
Assignment = dict[str, set[PartitionKey]]
Subscriptions = Mapping[str, Mapping[KafkaUuid, int]]
"""For each member, the partition count of each subscribed topic."""


def by_topic(partitions: Iterable[PartitionKey]) -> dict[KafkaUuid, list[int]]:
    """Groups partition numbers by topic, in order."""
    topics: dict[KafkaUuid, list[int]] = {}
    for topic_id, number in sorted(partitions, key=lambda each: (each[0].raw, each[1])):
        topics.setdefault(topic_id, []).append(number)
    return topics


def uniform(subscriptions: Subscriptions, previous: Assignment) -> Assignment:
    """Evens out partition counts, and moves a partition only if that improves the balance."""
    owners = {each: member for member, owned in previous.items() for each in owned}
    load = dict.fromkeys(subscriptions, 0)
    pools = []
    for members, partitions in _pools(subscriptions).items():
        held: dict[str, list[PartitionKey]] = {member: [] for member in members}
        free = []
        for partition in partitions:
            if (owner := owners.get(partition, "")) in held:
                held[owner].append(partition)
                load[owner] += 1
            else:
                free.append(partition)
        pools.append((held, free))
    for held, free in sorted(pools, key=lambda pool: len(pool[0])):
        lightest = sorted((load[member], member) for member in held)
        for partition in free:
            member = lightest[0][1]
            held[member].append(partition)
            load[member] += 1
            heapq.heapreplace(lightest, (load[member], member))
    while sum(_move_one(held, load) for held, _ in pools):
        pass
    return {member: {each for held, _ in pools for each in held.get(member, ())} for member in load}


def _move_one(held: dict[str, list[PartitionKey]], load: dict[str, int]) -> bool:
    source = max((member for member in held if held[member]), key=load.__getitem__)
    target = min(held, key=load.__getitem__)
    if load[source] - load[target] <= 1:
        return False
    held[target].append(held[source].pop())
    load[source] -= 1
    load[target] += 1
    return True


def ranges(subscriptions: Subscriptions, previous: Assignment) -> Assignment:
    """Gives each member a contiguous range of each topic, so that equal topics are co-partitioned."""
    assignment: Assignment = {member: set() for member in subscriptions}
    for members, partitions in _pools(subscriptions).items():
        for topic_id, numbers in by_topic(partitions).items():
            size, extra = divmod(len(numbers), len(members))
            for index, member in enumerate(members):
                start = index * size + min(index, extra)
                end = start + size + (index < extra)
                assignment[member].update((topic_id, each) for each in numbers[start:end])
    return assignment


def simple(subscriptions: Subscriptions, previous: Assignment) -> Assignment:
    """For share groups: as `uniform`, but members left without a partition share one."""
    assignment = uniform(subscriptions, previous)
    for members, partitions in _pools(subscriptions).items():
        pool = set(partitions)
        idle = [member for member in members if pool.isdisjoint(assignment[member])]
        for member, partition in zip(idle, cycle(partitions)):
            assignment[member].add(partition)
    return assignment


def _pools(subscriptions: Subscriptions) -> dict[tuple[str, ...], list[PartitionKey]]:
    """Partitions by the members that subscribe to them."""
    subscribers: defaultdict[tuple[KafkaUuid, int], list[str]] = defaultdict(list)
    for member, topics in subscriptions.items():
        for topic in topics.items():
            subscribers[topic].append(member)
    pools: defaultdict[tuple[str, ...], list[PartitionKey]] = defaultdict(list)
    for (topic_id, count), members in subscribers.items():
        pools[tuple(members)].extend((topic_id, number) for number in range(count))
    # Interleaves the topics, so that moving the tail of a list spreads each of them.
    return {members: sorted(pool, key=lambda each: each[1]) for members, pool in pools.items()}


ASSIGNORS: Final[Mapping[str, Callable[[Subscriptions, Assignment], Assignment]]] = {
    "uniform": uniform,
    "range": ranges,
    "simple": simple,
}
