"""Rule 6 knows when a cut leaves a path, and reports stalls, missing findings and moving shards."""

import pytest
from simulation.cuts import rule
from simulation.cuts.rule import Work
from simulation.cuts.topology import NEEDS, OUTSIDE, make_cut

PROCESSES = [
    *(f"{role}-{number}" for role in NEEDS for number in (1, 2)),
    *("broker-1", "broker-2", "broker-3", "stateless-1"),
]
CLASSIC, COORDINATED = Work(is_replicated=True), Work(("storage", "coordinator"))
COLD = Work(("storage", "manager"), is_replicated=True)


def cut(name):
    return make_cut(name, PROCESSES, lambda names, _others: names[0])


@pytest.mark.parametrize(
    ("name", "dropped"),
    [
        ("broker.to.storage", {("broker-1", "storage-1")}),
        ("broker-2.from.all-storage", {("storage-1", "broker-2"), ("storage-2", "broker-2")}),
        ("broker.and.broker", {("broker-1", "broker-2"), ("broker-2", "broker-1")}),
    ],
)
def test_a_cut_drops_the_packets_that_its_name_says(name, dropped):
    assert cut(name).dropped == dropped


@pytest.mark.parametrize(
    ("name", "classic_s", "coordinated_s", "cold_s"),
    [
        ("strangers", 10, 10, 10),
        ("host.broker", 10, 10, 10),
        ("storage.from.store", 10, 10, 10),
        ("broker.to.all-metadata", 10, 10, 10),
        ("all-broker.and.coordinator", 10, 10, 10),
        ("zone.with-clients", 15, 15, 15),
        ("broker.to.broker", 10, 10, 10),
        ("stateless-1.and.all-broker", 10, 10, 10),
        ("all-storage.from.store", 10, None, None),
        ("all-coordinator.to.all-storage", 10, None, 10),
        ("all-broker.to.all-manager", 10, 10, None),
        ("all-metadata.to.postgresql", None, None, None),
    ],
)
def test_the_bound_follows_from_the_topology(name, classic_s, coordinated_s, cold_s):
    bounds_s = [rule.max_pause_s(cut(name), each) for each in (CLASSIC, COORDINATED, COLD)]
    assert bounds_s == [classic_s, coordinated_s, cold_s]


@pytest.mark.parametrize(
    ("name", "pause_s", "count"),
    [("host.storage", 10, 0), ("host.storage", 10.1, 1), ("all-storage.to.store", 99, 0)],
)
def test_a_stall_counts_only_while_a_path_exists(name, pause_s, count):
    assert len(list(rule.judge_pause(cut(name), COORDINATED, pause_s))) == count


@pytest.mark.parametrize(
    ("name", "causes", "count"),
    [
        ("broker.to.storage", ["broker-1 cannot reach storage-1"], 0),
        ("broker.to.storage", [], 1),
        ("broker.to.storage", ["broker-1 cannot reach storage-12"], 1),
        ("broker.to.storage", ["broker-1 is slow", "storage-1 is slow"], 1),
        ("broker.to.all-metadata", ["broker-1 is down"], 0),
        ("zone.with-clients", [each for each in PROCESSES if each.endswith("1")], 0),
        ("zone.with-clients", ["broker-1 is down"], 1),
    ],
)
def test_status_must_name_the_hosts_of_a_cut(name, causes, count):
    findings = [{"subject": "", "cause": each} for each in causes]
    labels = {each: each for each in (*PROCESSES, *OUTSIDE)}
    assert len(list(rule.judge_findings(cut(name), findings, labels))) == count


@pytest.mark.parametrize(
    ("name", "terms", "symptoms"),
    [
        ("all-broker.to.coordinator", [1, 2], []),
        ("all-broker.to.coordinator", [1, 2, 3], ["ownership flaps"]),
        ("broker.to.coordinator", [1], []),
        ("broker.to.coordinator", [1, 2], ["one broker deposes an owner"]),
    ],
)
def test_a_shard_may_move_once_but_not_for_one_broker(name, terms, symptoms):
    assert [each.symptom for each in rule.judge_terms(cut(name), {0: terms})] == symptoms
