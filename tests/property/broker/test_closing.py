"""The pace of WAL files on a store with free requests, on modelled loads with a bottleneck in each place."""

from functools import partial
from itertools import pairwise

import pytest
from aquifer_broker.diskless.closing import ClosingPolicy
from fixtures.file_loads import FREE_S, FixedRate, Model, Stage

REQUESTS_PER_S = 60
FIXED_PER_S = (100, 50, 25, 18, 12, 8, 6, 5, 4)
BOTTLENECKS = {
    "none": [Stage("own", 0.001), Stage("shared", 0.001), Stage("delay", 0.004)],
    "broker": [Stage("own", 0.008, 0.0005), Stage("delay", 0.005)],
    "storage": [Stage("shared", 0.004, 0.0001), Stage("delay", 0.005)],
    "store": [Stage("delay", 0.003), Stage("shared", 0.006, jitter=0.6), Stage("rounds", 0.003)],
    "distant store": [Stage("delay", 0.04, jitter=0.4), Stage("rounds", 0.003)],
    "bandwidth": [Stage("delay", 0.01, 0.005)],
    "coordinator": [Stage("delay", 0.005), Stage("shared", 0.003), Stage("rounds", 0.004)],
    "database": [Stage("delay", 0.005), Stage("rounds", 0.02)],
}
SEARCH_COST = 1.15
"""Half of the time is spent at another pace than the best."""


def best_fixed_s(stages, brokers):
    """An overloaded rate is judged early, before its queue has grown long."""
    policies = (partial(FixedRate, 1 / rate) for rate in FIXED_PER_S)
    models = (Model(stages, brokers, REQUESTS_PER_S, policy=policy) for policy in policies)
    return min(settled_s(model, 3, 3) for model in models)


def settled_s(model, warm_up_s=16, seconds=16):
    model.mean_wait_s(warm_up_s)
    return model.mean_wait_s(seconds)


@pytest.mark.parametrize("brokers", [3, 30])
@pytest.mark.parametrize("bottleneck", BOTTLENECKS)
def test_a_broker_finds_the_best_fixed_rate(bottleneck, brokers):
    stages = BOTTLENECKS[bottleneck]
    found_s = settled_s(Model(stages, brokers, REQUESTS_PER_S))
    assert found_s < SEARCH_COST * best_fixed_s(stages, brokers)


def test_the_pace_follows_a_load_that_comes_and_goes():
    stages = BOTTLENECKS["coordinator"]
    model = Model(stages, 30, 1)
    assert settled_s(model, 60) < 0.016  # The stages take 13 ms.
    model.requests_per_s, best_s = REQUESTS_PER_S, best_fixed_s(stages, 30)
    assert model.mean_wait_s(8) < 2 * best_s
    assert settled_s(model, 8) < SEARCH_COST * best_s
    model.requests_per_s = 1
    assert settled_s(model, 8) < 0.016


def test_clocks_that_disagree_cost_time_but_the_queue_stays_bounded():
    """Each broker then judges only its own effect, and so uploads too often."""
    model = Model(BOTTLENECKS["coordinator"], 30, REQUESTS_PER_S, skew_s=10)
    assert settled_s(model, 60) < 0.5
    assert settled_s(model, 60) < 0.5


@pytest.mark.parametrize("file_s", [0.002, 0.04, 0.2, 2])
def test_a_billed_store_gets_four_files_a_second_whatever_they_take(file_s):
    model = Model([Stage("delay", file_s)], 1, 1000, policy=partial(ClosingPolicy, 0.25))
    model.mean_wait_s(30)
    gaps_s = [after - before for before, after in pairwise(model.closings_s)]
    assert gaps_s == pytest.approx([0.25] * 119)


def after_quick_files():
    """Returns a policy whose files have each taken 10 ms, and the time at which the last one ended."""
    policy = ClosingPolicy(FREE_S)
    for number in range(10):
        policy.end(policy.close(number / 100, 1, number / 100, 1000), (number + 1) / 100)
    return policy, 0.1


def test_one_slow_upload_delays_the_next_file_by_half_a_usual_time_and_no_others():
    policy, now_s = after_quick_files()
    policy.close(now_s, 1, now_s, 1000)
    due_s = policy.due_s(now_s)
    assert due_s == pytest.approx(now_s + 0.015)
    for _ in range(10):
        policy.end(policy.close(due_s, 1, due_s, 1000), ended_s := due_s + 0.01)
        due_s = policy.due_s(due_s)
        assert due_s == pytest.approx(ended_s)


def test_an_outage_piles_up_few_files_and_the_pace_returns_with_the_first_quick_one():
    (policy, now_s), closings = after_quick_files(), []
    while now_s < 10:
        closings.append(policy.close(now_s, 1, now_s, 1000))
        now_s = policy.due_s(now_s)
    assert len(closings) < 50
    for closing in closings:
        policy.end(closing, now_s)
    policy.end(policy.close(now_s, 1, now_s, 1000), now_s + 0.01)
    assert policy.due_s(now_s) == pytest.approx(now_s + 0.01)
