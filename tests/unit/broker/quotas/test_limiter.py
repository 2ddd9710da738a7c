"""Kafka's precedence, sharing and throttle times."""

import pytest
from aquifer_broker.quotas.limiter import Limiter
from aquifer_broker.quotas.rate import QuotaWindows
from aquifer_core.bounds.access import QUOTA_RATES
from aquifer_core.cluster_metadata.quotas import (
    CONSUMER_BYTE_RATE,
    DEFAULT,
    PRODUCER_BYTE_RATE,
    QuotaKey,
)
from fixtures.broker.logs import ManualClock

# In order of precedence, with the clients that share the quota of alice's app.
LEVELS = {
    ("alice", "app"): [],
    ("alice", DEFAULT): [],
    ("alice", None): [("alice", "other")],
    (DEFAULT, "app"): [],
    (DEFAULT, DEFAULT): [],
    (DEFAULT, None): [("alice", "other")],
    (None, "app"): [("bob", "app")],
    (None, DEFAULT): [("bob", "app")],
}


def limiter_of(quotas, clock=None, count=11, size_s=1):
    windows = QuotaWindows(count=count, size_s=size_s)
    limiter = Limiter(PRODUCER_BYTE_RATE, windows, clock or ManualClock(0))
    limiter.update({QuotaKey(PRODUCER_BYTE_RATE, *key): rate for key, rate in quotas.items()})
    return limiter


@pytest.mark.parametrize("level", range(8))
def test_the_most_specific_quota_applies_and_is_shared_by_what_it_leaves_out(level):
    entities = list(LEVELS)[level:]
    limiter = limiter_of({each: 100 + number for number, each in enumerate(entities)})
    usage = limiter.usage("alice", "app")
    assert usage.bytes_per_s == 100
    usage.record(1_000_000)
    others = [("alice", "other"), ("bob", "app"), ("bob", "other")]
    assert [each for each in others if limiter.usage(*each).throttle_ms()] == LEVELS[entities[0]]


def test_other_clients_and_quota_types_are_unlimited():
    limiter = limiter_of({("alice", None): 1, (None, "app"): 1})
    assert limiter.usage("bob", "") is None
    limiter.update({QuotaKey(CONSUMER_BYTE_RATE, DEFAULT, None): 1})
    assert not limiter.quotas


def test_an_empty_client_id_gets_the_default_quota():
    assert limiter_of({(None, DEFAULT): 7}).usage("alice", "").bytes_per_s == 7


@pytest.mark.parametrize(
    ("elapsed_ms", "throttle_ms"),
    [(0, 5000), (400, 4600), (3400, 4600), (10_900, 4100), (11_000, 0)],
)
def test_the_throttle_time_brings_the_average_down_to_the_quota(elapsed_ms, throttle_ms):
    clock = ManualClock(0)
    usage = limiter_of({("alice", None): 1000}, clock).usage("alice", "")
    usage.record(10_000)
    assert usage.throttle_ms() == 0
    usage.record(5000)
    clock.now = elapsed_ms
    assert usage.throttle_ms() == throttle_ms


@pytest.mark.parametrize(("count", "size_s", "burst"), [(11, 1, 10_000), (3, 4, 8000), (1, 1, 0)])
def test_a_client_that_obeys_averages_its_quota(count, size_s, burst):
    clock = ManualClock(0)
    usage = limiter_of({("alice", None): 1000}, clock, count, size_s).usage("alice", "")
    assert usage.allowance_bytes() == burst
    sent = 0
    while clock.now < 1_000_000:
        usage.record(100)
        sent += 100
        clock.now += 1 + usage.throttle_ms()
    assert sent == pytest.approx(1_000_000, rel=0.1)


def test_the_throttle_time_fits_its_field():
    usage = limiter_of({("alice", None): 1}).usage("alice", "")
    usage.record(100 << 20)
    assert usage.throttle_ms() == 2**31 - 1


def test_invented_client_ids_displace_only_idle_clients():
    limiter = limiter_of({(None, DEFAULT): 1})
    for name in ("idle", "active"):
        limiter.usage("alice", name).record(100)
    for number in range(QUOTA_RATES.most):
        limiter.usage("alice", str(number))
        if number % 1000 == 0:
            assert limiter.usage("alice", "active").throttle_ms()
    assert not limiter.usage("alice", "idle").throttle_ms()
