"""Which Produce requests are traced."""

import random
from types import SimpleNamespace

import pytest
from aquifer_broker.handlers.produce import tracing
from aquifer_broker.handlers.produce.tracing import ProduceSampler
from aquifer_rpc.telemetry.sampling import SamplingRule


class Traffic:
    def __init__(self, rule):
        self.now_s = 0.0
        self._sampler = ProduceSampler(rule, lambda: self.now_s)

    def sampled(self, *topics, partitions=1, requests=1, seconds=0):
        data = [
            SimpleNamespace(topic_key=name, partition_data=[None] * partitions) for name in topics
        ]
        count = 0
        for _ in range(requests):
            self.now_s += seconds / requests
            count += self._sampler.takes(SimpleNamespace(topic_data=data))
        return count


@pytest.fixture
def traffic():
    return Traffic(SamplingRule(is_default=True))


def test_a_busy_topic_is_limited_and_hides_no_other(traffic):
    assert traffic.sampled("busy", requests=500) == pytest.approx(100, abs=1)
    assert traffic.sampled("busy", requests=5000, seconds=10) == pytest.approx(100, abs=1)
    assert traffic.sampled("quiet", requests=50) == 50
    assert traffic.sampled("busy", "companion", requests=50) == 50


def test_all_topics_together_are_limited(traffic):
    assert sum(traffic.sampled(f"t{n}") for n in range(3000)) == pytest.approx(1000, abs=1)
    later = sum(traffic.sampled(f"u{n}", seconds=0.001) for n in range(3000))
    assert later == pytest.approx(300, abs=1)


def test_the_limit_counts_batches(traffic):
    traffic.sampled("wide", partitions=20, requests=100)
    assert traffic.sampled("wide", partitions=20, requests=1000, seconds=20) in (9, 10, 11)


@pytest.mark.parametrize(("ratio", "expected"), [(0, 0), (0.25, 500), (1, 2000)])
def test_a_ratio_replaces_the_limit(monkeypatch, ratio, expected):
    monkeypatch.setattr(tracing, "random", random.Random(1))
    sampled = Traffic(SamplingRule(ratio=ratio)).sampled("t", requests=2000)
    assert sampled == pytest.approx(expected, rel=0.1 if 0 < ratio < 1 else 0)


def test_nothing_is_sampled_without_an_exporter():
    assert Traffic(None).sampled("t", requests=10) == 0
