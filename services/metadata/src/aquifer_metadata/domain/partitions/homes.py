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
    """Returns a topic's new partitions, each with a home.

    Each partition goes to the broker with the fewest partitions of this topic. A tie goes to the
    broker with the fewest partitions of all topics.

    Args:
        numbers: The numbers of the new partitions.
        brokers: The registered brokers.
        present: The partitions that the topic already has.
        load: By broker id, how many partitions of all topics have their home there.

    Raises:
        InvalidConfigurationError: A live broker cannot serve coordinated topics, or none is alive.
    """
    candidate_ids = candidates(brokers)
    live = (broker for broker in brokers if broker.alive)
    lacking = [broker.broker_id for broker in live if COORDINATED_FEATURE not in broker.features]
    if lacking:
        remedy = f"brokers {lacking} do not support it; set remote.log.storage.enable=true"
        raise refusal(DISKLESS_MODE, "coordinator", remedy)
    if not candidate_ids:
        raise refusal(DISKLESS_MODE, "coordinator", "no broker is running; start one")
    in_topic, total = Counter(partition.leader for partition in present), Counter(load)
    new_partitions = []
    for number in numbers:
        home = min(candidate_ids, key=lambda broker_id: (in_topic[broker_id], total[broker_id]))
        in_topic[home] += 1
        total[home] += 1
        new_partitions.append(
            PartitionInfo(partition=number, replicas=(home,), isr=(home,), leader=home)
        )
    return tuple(new_partitions)


class Rehoming:
    """Spreads all coordinated partitions evenly over the brokers, with few moves.

    `balance` needs only each partition's home, so the caller need not load most partitions in full.
    Afterwards the brokers' numbers of partitions differ by at most one, in each topic and in total.
    """

    def __init__(
        self,
        able: Sequence[int],
        partitions: Iterable[PartitionInfo],
        *,
        registered: Collection[int],
    ) -> None:
        """Determines the brokers that can be homes.

        Args:
            able: The brokers that can serve coordinated partitions. Those with a failed log
                directory are *impaired*, and are left out unless they have just registered.
            partitions: At least all partitions that have offline replicas.
            registered: The brokers that have just registered. Their partitions get a new leader
                epoch even if they do not move, because the previous process may still be running.
        """
        offline = {
            broker_id for partition in partitions for broker_id in partition.offline_replicas
        }
        self._impaired = (set(able) - set(registered)) & offline
        self._able = [broker_id for broker_id in able if broker_id not in self._impaired]
        self._registered = registered

    def balance(self, topics: Iterable[list[int]]) -> Iterator[None]:
        """Evens out the homes in place, and yields after each small step.

        Each list holds the home of every partition of one topic. The yields let the caller pause
        during a long run. If no broker can be a home, all homes become `NO_LEADER`.
        """
        brokers = dict.fromkeys(self._able or [NO_LEADER])  # An ordered set.
        # Broker id -> its partitions of all topics. Each `_TopicHomes` keeps this up to date.
        total = Counter(dict.fromkeys(brokers, 0))
        all_topics = []
        for homes in topics:
            all_topics.append(_TopicHomes(homes, total))
            yield
        # First even out each topic on its own.
        for one_topic in all_topics:
            yield from one_topic.even_out(brokers)
        # Then even out the totals, by moving partitions from the fullest broker to the emptiest.
        round_robin = cycle(all_topics)
        while True:
            source = max(brokers, key=total.__getitem__)
            target = min(brokers, key=total.__getitem__)
            if total[source] - total[target] <= 1:
                return
            # The move keeps a topic even if `source` has more of its partitions than `target`.
            topic = next(
                candidate
                for candidate in round_robin
                if candidate.counts[source] > candidate.counts[target]
            )
            topic.move(source, target)
            yield

    def moved(self, partition: PartitionInfo, home: int) -> PartitionInfo:
        """Returns the partition with the home that `balance` gave it.

        Only the brokers that are still impaired stay among its offline replicas.
        """
        offline = tuple(
            broker_id for broker_id in partition.offline_replicas if broker_id in self._impaired
        )
        return _with_home(partition, home, offline, is_new_process=home in self._registered)


def converted(partition: PartitionInfo) -> PartitionInfo:
    """Returns a replicated partition as a coordinated one. Its leader is the first home, in a new epoch."""
    return _with_home(partition, partition.leader, (), is_new_process=True)


def reported(partition: PartitionInfo, broker_id: int, report: ReplicaReport) -> PartitionInfo:
    """Applies a broker's report on the partition. Only a failed log directory matters; use `Rehoming` afterwards."""
    is_current = (broker_id, report.leader_epoch) == (partition.leader, partition.leader_epoch)
    if not (report.offline and is_current):
        return partition
    return _with_home(partition, NO_LEADER, (*partition.offline_replicas, broker_id))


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


def _with_home(
    partition: PartitionInfo, home: int, offline: tuple[int, ...], *, is_new_process: bool = False
) -> PartitionInfo:
    """Returns the partition with this home and these offline replicas.

    The leader epoch rises if the home changes or has a new process, and the partition epoch rises
    with any change. If `home` is NO_LEADER, the last home stays the replica, since clients expect
    at least one.
    """
    replicas = partition.replicas if home == NO_LEADER else (home,)
    has_new_leader = is_new_process or home != partition.leader
    after = PartitionInfo(
        partition=partition.partition,
        replicas=replicas,
        isr=replicas,
        leader=home,
        leader_epoch=partition.leader_epoch + 1 if has_new_leader else partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        offline_replicas=offline,
        shard=partition.shard,
    )
    if after == partition:
        return partition
    return replace(after, partition_epoch=partition.partition_epoch + 1)


class _TopicHomes:
    """The homes of one topic's partitions, and their counts by broker.

    `homes` has a broker id for each partition, and is changed in place. `total` is shared by all
    topics, and counts all their partitions by broker.
    """

    def __init__(self, homes: list[int], total: Counter[int]) -> None:
        self.counts = Counter(homes)
        self._homes = homes
        self._total = total
        # By broker id, an index below which `_homes` does not contain that broker.
        self._search_from: dict[int, int] = {}
        total.update(homes)

    def move(self, source: int, target: int) -> None:
        """Moves the first partition whose home is `source` to `target`, and updates the counts."""
        index = self._homes.index(source, self._search_from.get(source, 0))
        self._homes[index] = target
        self._search_from[source] = index
        if index < self._search_from.get(target, 0):
            self._search_from[target] = index
        for counts in (self.counts, self._total):
            counts[source] -= 1
            counts[target] += 1

    def even_out(self, brokers: Collection[int]) -> Iterator[None]:
        """Spreads the topic's partitions over `brokers`, and yields after each move.

        It first moves the partitions whose home is not among `brokers`. It then moves partitions
        from the fullest broker to the emptiest, until their counts differ by at most one.
        """

        def fullness(broker_id: int) -> tuple[int, int]:
            return self.counts.get(broker_id, 0), self._total[broker_id]

        for source in [home for home in self._homes if home not in brokers]:
            self.move(source, min(brokers, key=fullness))
            yield
        yield
        # If no broker has more than one of the topic's partitions, the topic is already even.
        while max(self.counts.values(), default=0) > 1:
            source, target = max(brokers, key=fullness), min(brokers, key=fullness)
            if self.counts[source] - self.counts[target] <= 1:
                return
            self.move(source, target)
            yield
