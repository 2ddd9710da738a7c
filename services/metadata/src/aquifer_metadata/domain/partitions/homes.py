"""Chooses the home of each coordinated partition: the broker that clients see as its leader.

A home is listed as the partition's only replica, and holds nothing that another broker could not
fetch. None of the election rules apply. `offline_replicas` names the live brokers that had no
working log directory for the partition; they cannot be homes until they have registered again.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import cycle

from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    BrokerInfo,
    PartitionInfo,
    ReplicaReport,
)
from aquifer_core.cluster_metadata.zones import serving
from aquifer_core.config.definitions import refusal
from aquifer_core.config.topic import DISKLESS_MODE
from aquifer_core.errors import ErrorReason, InvalidRequestError, NotLeaderError
from aquifer_core.journal.logs import COORDINATED_FEATURE


def candidates(brokers: Iterable[BrokerInfo]) -> list[int]:
    """The brokers that can be homes."""
    return sorted(broker.broker_id for broker in serving(brokers, coordinated=True))


def created(
    numbers: Sequence[int],
    brokers: Collection[BrokerInfo],
    *,
    present: Iterable[PartitionInfo],
    load: Mapping[int, int],
) -> tuple[PartitionInfo, ...]:
    """Places new partitions of a topic beside its `present` ones. `load` counts the homes of all topics by broker.

    Raises:
        InvalidConfigurationError: A live broker cannot serve coordinated topics, or none is alive.
    """
    able = candidates(brokers)
    live = (broker for broker in brokers if broker.alive)
    if lacking := [
        broker.broker_id for broker in live if COORDINATED_FEATURE not in broker.features
    ]:
        remedy = f"brokers {lacking} do not support it; set remote.log.storage.enable=true"
        raise refusal(DISKLESS_MODE, "coordinator", remedy)
    if not able:
        raise refusal(DISKLESS_MODE, "coordinator", "no broker is running; start one")
    in_topic, total = Counter(partition.leader for partition in present), Counter(load)
    made = []
    for number in numbers:
        home = min(able, key=lambda broker_id: (in_topic[broker_id], total[broker_id]))
        in_topic[home] += 1
        total[home] += 1
        made.append(PartitionInfo(partition=number, replicas=(home,), isr=(home,), leader=home))
    return tuple(made)


class Rehoming:
    """Spreads all coordinated partitions over the `able` brokers, with few moves, for a caller that
    knows most only by their homes.

    The brokers' shares differ by at most one partition, in each topic and in total. A home that has
    just `registered` gets a new leader epoch too, because its previous process may still be
    running.
    """

    def __init__(
        self,
        able: Sequence[int],
        partitions: Iterable[PartitionInfo],
        *,
        registered: Collection[int],
    ) -> None:
        """`partitions` must include all that have offline replicas."""
        offline = {
            broker_id for partition in partitions for broker_id in partition.offline_replicas
        }
        self._impaired = (set(able) - set(registered)) & offline
        self._able = [broker_id for broker_id in able if broker_id not in self._impaired]
        self._registered = registered

    def balance(self, topics: Iterable[list[int]]) -> Iterator[None]:
        """Evens out the homes in place, and yields after each small step.

        Each list holds the home of every partition of one topic.
        """
        brokers = dict.fromkeys(self._able or [NO_LEADER])
        total = Counter(dict.fromkeys(brokers, 0))
        shares = []
        for homes in topics:
            shares.append(_Shares(homes, total))
            yield
        for share in shares:
            yield from share.even_out(brokers)
        turns = cycle(shares)
        while True:
            source = max(brokers, key=total.__getitem__)
            target = min(brokers, key=total.__getitem__)
            if total[source] - total[target] <= 1:
                return
            # A move from a topic's larger share to a smaller one keeps the topic even.
            topic = next(turn for turn in turns if turn.counts[source] > turn.counts[target])
            topic.move(source, target)
            yield

    def moved(self, partition: PartitionInfo, home: int) -> PartitionInfo:
        """Returns a partition at the home that `balance` gave it."""
        offline = tuple(
            broker_id for broker_id in partition.offline_replicas if broker_id in self._impaired
        )
        return _at(partition, home, offline, is_new_process=home in self._registered)


def converted(partition: PartitionInfo) -> PartitionInfo:
    """Returns a replicated partition as a coordinated one. Its leader is the first home, in a new epoch."""
    return _at(partition, partition.leader, (), is_new_process=True)


def reported(partition: PartitionInfo, broker_id: int, report: ReplicaReport) -> PartitionInfo:
    """Applies a broker's report on the partition. Only a failed log directory matters; use `Rehoming` afterwards."""
    is_current = (broker_id, report.leader_epoch) == (partition.leader, partition.leader_epoch)
    if not (report.offline and is_current):
        return partition
    return _at(partition, NO_LEADER, (*partition.offline_replicas, broker_id))


def elected(partition: PartitionInfo) -> PartitionInfo:
    """Applies an election of any type, which changes nothing because there is only one candidate.

    Raises:
        NotLeaderError: The partition has no home.
    """
    if partition.leader == NO_LEADER:
        raise NotLeaderError(
            f"partition {partition.partition} is coordinated, and no running broker can serve it;"
            " start one that supports diskless.mode=coordinator"
        )
    return partition


def reassigned(partition: PartitionInfo, target: tuple[int, ...]) -> PartitionInfo:
    """Accepts a reassignment to the present home, or a cancellation. Neither changes anything.

    Raises:
        InvalidRequestError: The target is another broker (INVALID_REPLICATION_FACTOR).
    """
    if target not in ((), partition.replicas):
        raise InvalidRequestError(
            f"partition {partition.partition} is coordinated: it has no replicas, and moves by itself"
            " when brokers start or stop; leave it out of the reassignment. To change the replication factor"
            " that it shows, run `aquifer rebalance --topic TOPIC --replication-factor N --apply`",
            reason=ErrorReason.INVALID_REPLICATION_FACTOR,
        )
    return partition


def _at(
    partition: PartitionInfo, home: int, offline: tuple[int, ...], *, is_new_process: bool = False
) -> PartitionInfo:
    """Moves a partition to a home.

    With NO_LEADER the last home stays its replica, since clients expect at least one.
    """
    replicas = partition.replicas if home == NO_LEADER else (home,)
    after = PartitionInfo(
        partition=partition.partition,
        replicas=replicas,
        isr=replicas,
        leader=home,
        leader_epoch=partition.leader_epoch + (is_new_process or home != partition.leader),
        partition_epoch=partition.partition_epoch,
        offline_replicas=offline,
        shard=partition.shard,
    )
    if after == partition:
        return partition
    return replace(after, partition_epoch=partition.partition_epoch + 1)


class _Shares:
    """The homes of one topic's partitions, counted by broker. `total` counts those of all topics."""

    def __init__(self, homes: list[int], total: Counter[int]) -> None:
        self.counts = Counter(homes)
        self._homes = homes
        self._total = total
        # By broker, an index below which it is the home of no partition.
        self._search_from: dict[int, int] = {}
        total.update(homes)

    def move(self, source: int, target: int) -> None:
        index = self._homes.index(source, self._search_from.get(source, 0))
        self._homes[index] = target
        self._search_from[source] = index
        if index < self._search_from.get(target, 0):
            self._search_from[target] = index
        for counts in (self.counts, self._total):
            counts[source] -= 1
            counts[target] += 1

    def even_out(self, brokers: Collection[int]) -> Iterator[None]:
        def weight(broker_id: int) -> tuple[int, int]:
            return self.counts.get(broker_id, 0), self._total[broker_id]

        for source in [home for home in self._homes if home not in brokers]:
            self.move(source, min(brokers, key=weight))
            yield
        yield
        while max(self.counts.values(), default=0) > 1:
            source, target = max(brokers, key=weight), min(brokers, key=weight)
            if self.counts[source] - self.counts[target] <= 1:
                return
            self.move(source, target)
            yield
