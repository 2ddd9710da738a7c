"""The plan that spreads shards over coordinators, and the load that they report."""

from collections import Counter
from dataclasses import replace

import pytest
from aquifer_coordinator.domain.assignment import make_plan
from aquifer_coordinator.domain.load import LoadMeter
from aquifer_core.journal.rounds import Head
from aquifer_core.journal.store import ShardInfo
from hypothesis import given
from hypothesis import strategies as st


def owned_by(addresses):
    """One character for each shard; a space for none."""
    rest = {"term": 1, "head": Head(), "checkpoint_sequence": 0, "floor": 0}
    return [
        ShardInfo(shard=shard, owner=address.strip(), address=address.strip(), **rest)
        for shard, address in enumerate(addresses)
    ]


def running(addresses):
    return dict.fromkeys(addresses, frozenset())


def spread(owners, addresses):
    counts = [Counter(owners)[each] for each in addresses]
    return max(counts) - min(counts)


@given(st.text("abcde", min_size=1, max_size=12), st.sampled_from("abcde"))
def test_shards_are_even_after_the_moves_and_after_any_one_failure(owners, failed):
    plan = make_plan(owned_by(owners), running("abcde"))
    moved = [plan.successors[n] if n in plan.moves else owner for n, owner in enumerate(owners)]
    assert spread(moved, "abcde") <= 1
    assert (spread(owners, "abcde") <= 1) == (not plan.moves)

    plan, others = make_plan(owned_by(moved), running("abcde")), "abcde".replace(failed, "")
    after = [plan.successors[n] if owner == failed else owner for n, owner in enumerate(moved)]
    assert not plan.moves
    assert spread(after, others) <= 1
    # The standbys stay the same while the failed owner's lease runs out.
    silent = make_plan(owned_by(moved), running(others))
    assert all(silent.successors[n] == after[n] for n, each in enumerate(moved) if each == failed)


def test_each_owner_stands_by_for_one_other_and_a_spare_process_for_all():
    assert make_plan(owned_by("abc"), running("abc")).successors == {0: "b", 1: "c", 2: "a"}
    assert set(make_plan(owned_by("abc"), running("abcd")).successors.values()) == {"d"}


def test_a_free_shard_goes_to_the_process_that_has_read_it_and_nothing_moves_meanwhile():
    plan = make_plan(owned_by("aaa "), running("bc") | {"a": frozenset([3])})

    assert (plan.successors[3], plan.moves) == ("a", frozenset())


def test_a_busy_owner_gives_first_and_keeps_a_shard_that_has_a_problem():
    shards = owned_by("aabb")
    shards[2:] = replace(shards[2], load=0.8), replace(shards[3], problem="damaged")

    assert make_plan(shards, running("abc")).moves == {2}


def test_the_last_minutes_cpu_time_is_divided_by_batches():
    now = {"s": 0.0, "cpu_s": 0.0}
    meter = LoadMeter(lambda: now["s"], lambda: now["cpu_s"])

    def run(seconds, totals_at):
        for _ in range(seconds):
            now.update(s=now["s"] + 1, cpu_s=now["cpu_s"] + 0.8)
            meter.sample(totals_at(int(now["s"])))

    run(30, lambda s: {0: 300 * s, 1: 100 * s})
    assert (meter.load(0), meter.batches_per_s(0)) == pytest.approx((0.3, 300))
    run(60, lambda s: {0: 300 * s, 1: 100 * s})
    assert (meter.load(0), meter.load(1)) == pytest.approx((0.6, 0.2))
    run(60, lambda _: {0: 27_000})
    assert (meter.load(0), meter.batches_per_s(0), meter.load(1)) == (0, 0, 0)
