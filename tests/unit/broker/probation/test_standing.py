"""The rule for who takes work, on a cluster whose brokers each offer a set of listeners."""

import pytest
from aquifer_broker.app.probation.standing import Standing
from aquifer_core.cluster_metadata.topology import DIFFERS, BrokerInfo
from aquifer_core.health.offers import ESTABLISHED_FEATURE


class Cluster:
    """Clients reach the brokers that have the listener `used`."""

    def __init__(self, count=0, listeners="a", used="a"):
        self.brokers, self.now_s, self.used = {}, 0.0, used
        for number in range(count):
            self.start(number, listeners)

    def start(self, number, listeners):
        self.brokers[number] = Standing(), set(listeners)
        self.settle()

    def stop(self, number):
        del self.brokers[number]
        self.settle()

    def settle(self):
        for _ in range(3):
            for number, (standing, own) in self.brokers.items():
                others = {key: each for key, each in self.brokers.items() if key != number}
                offered = [theirs for other, theirs in others.values() if other.is_established]
                missing = sorted(set.intersection(*offered) - own) if offered else []
                standing.judge(
                    [info(key, each[0]) for key, each in others.items()], missing, self.now_s
                )
                standing.has_had_client |= self.used in own

    @property
    def working(self):
        return {key for key, (standing, _) in self.brokers.items() if not standing.is_held_back}


def info(number, standing):
    features = [DIFFERS + each for each in standing.differences]
    features += [ESTABLISHED_FEATURE] * standing.is_established
    return BrokerInfo(broker_id=number, incarnation="", features=tuple(features))


def test_no_number_of_added_brokers_outvotes_the_cluster():
    cluster = Cluster(2)
    for number in range(10, 18):
        cluster.start(number, "b")
    assert cluster.working == {0, 1}


@pytest.mark.parametrize("count", [1, 2, 3])
def test_a_restart_of_the_others_does_not_let_it_in_for_good(count):
    cluster = Cluster(count)
    cluster.start(9, "b")
    for number in range(count):
        cluster.stop(number)
        assert cluster.working == (set(range(count)) - {number} or {9})
        cluster.start(number, "a")
        assert cluster.working == set(range(count))


def test_a_broker_that_no_client_uses_sets_no_standard_although_it_was_first():
    cluster = Cluster(1, "b")
    assert cluster.working == {0}
    cluster.start(1, "a")
    assert cluster.working == {1}


@pytest.mark.parametrize("count", [1, 2, 5, 30])
def test_adding_a_listener_holds_nobody_back(count):
    cluster = Cluster(count)
    for number in range(count):
        cluster.stop(number)
        cluster.start(number, "ab")
        assert len(cluster.working) == count


@pytest.mark.parametrize("count", [1, 2, 3, 5, 30])
@pytest.mark.parametrize("surges", [False, True])
def test_removing_a_listener_keeps_about_half_of_the_brokers_at_work(count, surges):
    cluster = Cluster(count, "ab")
    for number in range(count):
        if surges:
            cluster.start(100 + number, "a")
        cluster.stop(number)
        assert len(cluster.working) >= (count - 1) // 2
        if not surges:
            cluster.start(100 + number, "a")
        assert len(cluster.working) >= (count + 1) // 2
    assert len(cluster.working) == count
    cluster.now_s += 61
    cluster.settle()
    cluster.start(999, "b")
    assert 999 not in cluster.working


def test_among_brokers_that_start_together_the_majority_serves():
    cluster = Cluster(0, used="none")
    for number, listeners in enumerate("baa"):
        cluster.start(number, listeners)
    cluster.used = "b"
    cluster.settle()
    assert cluster.working >= {1, 2}
