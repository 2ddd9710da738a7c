"""Plans for seeded random clusters, carried out with the metadata service's own rules."""

from collections import Counter, defaultdict
from dataclasses import replace
from random import Random

import pytest
from aquifer_admin.moves.plan import Goal, plan_moves
from aquifer_core.cluster_metadata.topology import (
    STATELESS_FEATURE,
    BrokerInfo,
    IsrChange,
    TopicInfo,
)
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.domain.partitions import leadership, placement

SEEDS = range(50)
CLASSIC, DISKLESS = {}, {"diskless.enable": "true"}
COORDINATED = DISKLESS | {"diskless.mode": "coordinator"}
BALANCE = Goal(balance=True)


def broker(broker_id, rack="", *features):
    return BrokerInfo(broker_id=broker_id, incarnation="", rack=rack, features=tuple(features))


def topic(name, assignment, configs=CLASSIC):
    partitions = (leadership.created(n, tuple(each), each) for n, each in enumerate(assignment))
    return TopicInfo(
        topic_id=KafkaUuid.ZERO, name=name, partitions=tuple(partitions), configs=configs
    )


def created(name, brokers, count, factor, configs=CLASSIC, *, start=0):
    placed = placement.spread(
        brokers,
        first_partition=0,
        count=count,
        replication_factor=factor,
        start=start,
        fixed_followers=configs is DISKLESS,
    )
    return topic(name, placed.values(), configs)


class Cluster:
    def __init__(self, brokers, topics):
        self.brokers, self.topics = brokers, topics

    @classmethod
    def random(cls, seed, *, kinds=(CLASSIC, CLASSIC, DISKLESS)):
        """Topics are placed at random, or by the service on some of the brokers."""
        random = Random(seed)
        racks = "abcd"[: random.randint(1, 4)]
        disks = [broker(n, random.choice(racks)) for n in range(random.randint(2, 9))]
        topics = [topic("homes", [[100], [0]], COORDINATED)]
        for number in range(random.randint(1, 6)):
            some = random.sample(disks, random.randint(1, len(disks)))
            name, configs, count = f"t{number}", random.choice(kinds), random.randint(1, 16)
            factor = random.randint(1, min(len(some), len(disks) - 1, 4))
            if random.random() < 0.5:
                topics.append(created(name, some, count, factor, configs, start=number))
            else:
                ids = [each.broker_id for each in some]
                topics.append(
                    topic(name, [random.sample(ids, factor) for _ in range(count)], configs)
                )
        return cls([*disks, broker(100, "a", STATELESS_FEATURE)], topics)

    @property
    def live(self):
        return {each.broker_id: 0 for each in self.brokers if each.alive}

    def partitions(self, *kinds):
        return {
            (each.name, info.partition): info
            for each in self.topics
            if each.configs in (kinds or (CLASSIC, DISKLESS))
            for info in each.partitions
        }

    def change(self, rule):
        self.topics = [
            each
            if each.configs is COORDINATED
            else replace(each, partitions=tuple(rule(each.name, one) for one in each.partitions))
            for each in self.topics
        ]

    def stop(self, broker_id):
        self.brokers = [
            replace(b, alive=b.alive and b.broker_id != broker_id) for b in self.brokers
        ]
        self.change(lambda _, info: leadership.fenced(info, {broker_id}, self.live, unclean=False))

    def plan(self, goal):
        return plan_moves(self.brokers, self.topics, goal)

    def start(self, moves):
        targets = {(each.topic, each.info.partition): each.target for each in moves}
        assert all(name != "homes" for name, _ in targets)

        def started(name, info):
            target = targets.get((name, info.partition))
            return leadership.reassigned(info, target, self.live) if target else info

        self.change(started)

    def catch_up(self):
        def in_sync(_, info):
            if not info.target_replicas:
                return info
            change = IsrChange(
                topic_id=KafkaUuid.ZERO,
                partition=info.partition,
                broker_id=info.leader,
                leader_epoch=info.leader_epoch,
                partition_epoch=info.partition_epoch,
                isr=tuple(each for each in info.replicas if each in self.live),
            )
            return leadership.with_isr(info, change, self.live)

        self.change(in_sync)

    def reach(self, goal):
        """Also checks that planning again, during the moves or after them, adds nothing."""
        plan = self.plan(goal)
        assert plan == plan_moves(self.brokers[::-1], self.topics[::-1], goal)
        self.start(plan.moves)
        assert not self.plan(goal).moves
        self.catch_up()
        assert not self.plan(goal).moves
        assert [each.replicas for each in self.partitions().values()] == plan.placement
        for move in plan.moves:
            assert len(set(move.target)) == len(move.target)
            assert set(move.copies) <= self.live.keys() - goal.drained - {100}
        return plan

    def racks_of(self, ids):
        return {each.rack for each in self.brokers if each.broker_id in ids}

    def are_aligned(self):
        teams = defaultdict(set)
        for each in self.partitions(DISKLESS).values():
            teams[each.replicas[0], len(each.replicas)].add(frozenset(each.replicas))
        return all(len(each) == 1 for each in teams.values())

    def gap(self, ids, name=None, *, role=slice(None)):
        """Between the largest and the smallest share."""
        chosen = [info for key, info in self.partitions().items() if name in (None, key[0])]
        counts = Counter(one for each in chosen for one in each.replicas[role])
        return max(counts[each] for each in ids) - min(counts[each] for each in ids)


def factors(cluster):
    return {key: len(each.replicas) for key, each in cluster.partitions().items()}


def test_a_rebalance_spreads_over_racks_and_aligns_diskless_followers():
    for seed in SEEDS:
        cluster = Cluster.random(seed)
        before = factors(cluster)
        cluster.reach(BALANCE)
        assert factors(cluster) == before, seed
        assert cluster.are_aligned(), seed
        racks = cluster.racks_of(range(100))
        for each in cluster.partitions().values():
            assert len(cluster.racks_of(each.replicas)) == min(len(racks), len(each.replicas)), seed


def test_the_brokers_of_a_rack_get_even_shares_and_similar_ones_of_each_topic():
    for seed in SEEDS:
        cluster = Cluster.random(seed, kinds=[CLASSIC])
        cluster.reach(BALANCE)
        for rack in cluster.racks_of(range(100)):
            ids = [each.broker_id for each in cluster.brokers[:-1] if each.rack == rack]
            assert cluster.gap(ids) <= 1, seed
            for each in cluster.topics:
                assert cluster.gap(ids, each.name) <= len(each.partitions[0].replicas), seed


def test_diskless_leaders_are_even_in_each_topic_and_overall():
    for seed in SEEDS:
        cluster = Cluster.random(seed, kinds=[DISKLESS])
        cluster.reach(BALANCE)
        ids = range(len(cluster.brokers) - 1)
        for name in (None, *(each.name for each in cluster.topics)):
            assert cluster.gap(ids, name, role=slice(1)) <= 1, seed


def test_no_other_replica_of_a_classic_partition_would_be_a_better_leader():
    for seed in SEEDS:
        cluster = Cluster.random(seed, kinds=[CLASSIC])
        cluster.reach(BALANCE)
        partitions = cluster.partitions()
        led = Counter((name, each.replicas[0]) for (name, _), each in partitions.items())
        for (name, _), each in partitions.items():
            counts = [led[name, one] for one in each.replicas]
            assert counts[0] - min(counts) <= 1, seed


@pytest.mark.parametrize("is_down", [False, True])
def test_a_drain_moves_all_of_a_broker_and_nothing_else(is_down):
    for seed in SEEDS:
        cluster = Cluster.random(seed)
        cluster.reach(BALANCE)
        if is_down:
            cluster.stop(0)
        before = cluster.partitions()
        plan = cluster.reach(Goal(drained=frozenset({0})))
        stuck = {(each.topic, each.partition) for each in plan.leaderless}
        assert stuck == {key for key, each in before.items() if is_down and each.replicas == (0,)}
        assert cluster.are_aligned(), seed
        racks = cluster.racks_of(range(1, 100))
        for key, each in cluster.partitions().items():
            old = before[key].replicas
            if 0 not in old or key in stuck:
                assert each.replicas == old, seed
                continue
            assert 0 not in each.replicas, seed
            assert len(each.replicas) == len(old), seed
            assert len(cluster.racks_of(each.replicas)) == min(len(racks), len(old)), seed
            if key in cluster.partitions(CLASSIC):
                assert len(set(each.replicas) - set(old)) == 1, seed


def test_a_new_replication_factor_only_adds_or_only_drops_and_respects_the_minimum():
    for seed in SEEDS:
        cluster, random = Cluster.random(seed), Random(-seed)
        cluster.reach(BALANCE)
        before = cluster.partitions()
        factor, least = random.randint(1, len(cluster.brokers)), random.randint(1, 2)
        goal = Goal(
            topics=frozenset({"t0"}), replication_factor=factor, min_insync_replicas={"t0": least}
        )
        if not least <= factor < len(cluster.brokers):
            with pytest.raises(InvalidRequestError, match=r"below min\.insync|but only"):
                cluster.plan(goal)
            continue
        cluster.reach(goal)
        assert cluster.are_aligned(), seed
        racks = cluster.racks_of(range(100))
        for key, each in cluster.partitions().items():
            old, new = set(before[key].replicas), set(each.replicas)
            if key[0] != "t0":
                assert each == before[key], seed
                continue
            assert len(each.isr) == len(new) == factor, seed
            assert len(cluster.racks_of(new)) == min(len(racks), factor), seed
            assert old <= new or new <= old or key in cluster.partitions(DISKLESS), seed


def test_an_interrupted_start_is_completed_without_undoing_a_move():
    for seed in SEEDS:
        cluster = Cluster.random(seed)
        goal = Goal(drained=frozenset({0}), balance=True)
        started = cluster.plan(goal).moves[::2]
        cluster.start(started)
        moving = {key for key, each in cluster.partitions().items() if each.target_replicas}
        rest = cluster.plan(goal).moves
        assert moving.isdisjoint((each.topic, each.info.partition) for each in rest), seed
        cluster.start(rest)
        cluster.catch_up()
        assert all(0 not in each.replicas for each in cluster.partitions().values()), seed


def test_a_rebalance_leaves_the_partitions_of_a_stopped_broker_alone():
    for seed in SEEDS:
        cluster = Cluster.random(seed)
        cluster.stop(0)
        for move in cluster.reach(BALANCE).moves:
            assert 0 not in (*move.info.replicas, *move.target), seed


@pytest.mark.parametrize("factor", [1, 2, 3])
def test_a_new_broker_gets_its_share_and_nothing_else_is_copied(factor):
    brokers = [broker(each) for each in range(4)]
    cluster = Cluster(brokers, [created(name, brokers[:3], 12, factor) for name in "abc"])
    plan = cluster.reach(BALANCE)
    assert Counter(one for each in plan.moves for one in each.copies) == {3: 9 * factor}
    assert cluster.gap(range(4), role=slice(1)) == cluster.gap(range(4), "a") == 0


def test_diskless_partitions_get_the_followers_that_a_new_topic_gets():
    brokers = [broker(n, rack) for n, rack in enumerate("abcabca")]
    cluster = Cluster(brokers, [created("old", brokers[:3], 14, 3, DISKLESS)])
    cluster.reach(BALANCE)
    cluster.topics.append(created("new", brokers, 14, 3, DISKLESS))
    assert cluster.are_aligned()


def test_a_lower_factor_drops_the_replica_that_is_down():
    cluster = Cluster([broker(each) for each in range(3)], [topic("t", [(0, 1, 2), (2, 0, 1)])])
    cluster.stop(0)
    goal = Goal(topics=frozenset("t"), replication_factor=2, min_insync_replicas={"t": 2})
    assert cluster.reach(goal).placement == [(1, 2), (2, 1)]


def test_a_broker_that_is_held_back_gets_replicas_only_if_the_others_are_too_few():
    brokers = [broker(0), broker(1), broker(2, "", "withdrawn", "differs=it has no listener A")]
    cluster = Cluster(brokers, [topic("t", [[0, 1], [1, 0]] * 3)])
    assert not cluster.plan(BALANCE).moves
    moves = cluster.plan(Goal(drained=frozenset({0}))).moves
    assert {frozenset(move.target) for move in moves} == {frozenset({1, 2})}
