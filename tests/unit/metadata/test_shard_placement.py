"""How many shards a cluster gets, and which of them a new partition."""

from collections import Counter

import pytest
from aquifer_metadata.domain.journal.shards import placed, wanted_shards


@pytest.mark.parametrize(
    ("partitions", "coordinators", "loads", "expected"),
    [
        (1, 0, [], 1),
        (2_000, 2, [0.6], 1),
        (10, 2, [0.7], 2),
        (10, 1, [0.9], 1),
        (10, 3, [], 3),
        (10, 1, [0, 0, 0], 3),
        (2_001, 1, [0], 2),
        (100_000, 2, [0], 4),
        (100_000, 8, [0], 8),
        (10, 100, [], 64),
    ],
)
def test_shards_follow_partitions_coordinators_and_load(partitions, coordinators, loads, expected):
    assert wanted_shards(partitions, coordinators, loads) == expected


def test_equal_shards_take_turns():
    assert placed(5, 3, present=(), totals={}, loads={}) == [0, 1, 2, 0, 1]


def test_an_emptier_shard_catches_up_with_at_most_twice_its_share_of_a_topic():
    totals = {0: 900, 1: 900, 2: 900, 3: 0}

    assert Counter(placed(12, 4, present=(), totals=totals, loads={})) == {3: 6, 0: 2, 1: 2, 2: 2}


def test_a_busy_shard_gets_nothing_however_few_partitions_it_has():
    assert placed(3, 2, present=[0], totals={0: 1, 1: 50}, loads={0: 0.9}) == [1, 1, 1]
