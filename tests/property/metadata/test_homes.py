"""The spread of homes while brokers come and go."""

from collections import Counter

from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo
from aquifer_core.cluster_metadata.zones import ZoneChange, zone_broker
from fixtures.metadata.homes import rehomed
from hypothesis import given
from hypothesis import strategies as st


def homeless(count):
    return [
        PartitionInfo(partition=n, replicas=(0,), isr=(0,), leader=NO_LEADER) for n in range(count)
    ]


def is_even(partitions, brokers):
    counts = Counter(each.leader for each in partitions)
    shares = [counts[each] for each in brokers]
    return sum(shares) == len(partitions) and max(shares) - min(shares) <= 1


def flat(topics):
    return [each for partitions in topics.values() for each in partitions]


@given(
    st.lists(st.integers(1, 12), min_size=1, max_size=8),
    st.lists(st.sets(st.integers(0, 6), min_size=1).map(sorted), min_size=1, max_size=4),
)
def test_homes_are_even_and_stable_and_each_move_raises_the_epoch(sizes, clusters):
    topics = dict(enumerate(map(homeless, sizes)))
    for brokers in clusters:
        before, topics = topics, rehomed(topics, brokers)

        assert all(is_even(each, brokers) for each in (flat(topics), *topics.values()))
        assert rehomed(topics, brokers) == topics
        for old, new in zip(flat(before), flat(topics), strict=True):
            assert new.leader_epoch == old.leader_epoch + (new.leader != old.leader)


def test_only_the_share_of_a_new_or_departed_broker_moves():
    before = rehomed(
        {n: homeless(size) for n, size in enumerate([1] * 40 + [6, 30, 124])}, range(4)
    )

    for brokers, changed, share in ((range(5), 4, 40), (range(3), 3, 50)):
        pairs = zip(flat(before), flat(rehomed(before, brokers)), strict=True)
        moves = [(old.leader, new.leader) for old, new in pairs if old != new]
        assert sum(changed in each for each in moves) == share
        assert len(moves) <= share + 2


@given(st.sets(st.integers(0, 6)), st.sets(st.integers(0, 6)), st.integers(0, 7))
def test_a_zone_change_moves_the_partitions_whose_broker_differs(before, after, leader):
    change = ZoneChange(before, after)
    for number in range(10):
        info = PartitionInfo(partition=number, replicas=(leader,), isr=(leader,), leader=leader)
        differs = zone_broker("t", info, before) != zone_broker("t", info, after)
        assert change.moves("t", number, leader) == differs
