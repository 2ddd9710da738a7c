"""Producers with full windows are paused until the open WAL file is about to close, in virtual time."""

import asyncio
from itertools import pairwise

import pytest
from fixtures.broker.logs import NOW_MS
from fixtures.broker.producer_models import Producer, with_uploader

pytestmark = pytest.mark.wide

OFF = {"diskless.producer.pacing.enable": "false"}
KEYED = {"rates": [17 + n / 30 for n in range(30)]}


def run(*producers, properties=None, seconds=8, put_s=0.04):
    """Returns the PUTs per second. Latencies are those after a warm-up."""

    async def scenario(uploader):
        for each in producers:
            uploader.start(each)
        await asyncio.sleep(4)
        for each in producers:
            each.latencies_s.clear()
        return await uploader.puts_per_s(seconds)

    return with_uploader(scenario, properties, put_s)


@pytest.mark.parametrize("network_s", [0.001, 0.03])
@pytest.mark.parametrize("has_true_times", [False, True])
def test_records_catch_the_open_file_at_the_same_cost(network_s, has_true_times):
    shape = KEYED | {"network_s": network_s}
    shape |= {} if has_true_times else {"timestamp_ms": lambda _: NOW_MS}
    paced, free = Producer(**shape), Producer(**shape)
    assert run(paced) == run(free, properties=OFF) == 4
    assert free.pauses == 0
    # An interval, the upload and commit, and the margin.
    assert max(paced.latencies_s) < 0.25 + 0.05 + 0.03 + 2 * network_s
    assert max(paced.latencies_s) <= max(free.latencies_s) - (0.1 if network_s < 0.01 else 0)


@pytest.mark.parametrize(
    "shape",
    [{"rates": [1000], "window": 1}, {"rates": [10]}, {"rates": [100] * 3, "window": 1000}],
    ids=["waits for each response", "never fills its window", "wide window"],
)
def test_other_producers_are_not_paused(shape):
    producer = Producer(batch_bytes=1_000_000, **shape)
    run(producer)
    assert producer.pauses == 0


@pytest.mark.parametrize("rate", [300, 400, 1000, 100_000])
def test_a_producer_that_falls_behind_is_no_slower(rate):
    paced, free = Producer(rates=[rate]), Producer(rates=[rate])
    run(paced)
    run(free, properties=OFF)
    assert paced.acknowledged_bytes >= 0.98 * free.acknowledged_bytes
    assert max(paced.latencies_s) <= max(free.latencies_s) * 1.02


def test_nobody_is_paused_while_files_close_early_for_another():
    keyed, free = Producer(**KEYED), Producer(**KEYED)
    run(keyed, Producer(rates=[1000]))
    run(free, Producer(rates=[1000]), properties=OFF)
    assert max(keyed.latencies_s) <= max(free.latencies_s) * 1.02


@pytest.mark.parametrize("put_s", [0.2, 0.23, 0.24, 0.26])
def test_no_producer_misses_a_file_when_responses_come_late(put_s):
    producers = [Producer(**KEYED, network_s=0.002 + n * 0.008) for n in range(4)]
    assert 3 <= run(*producers, put_s=put_s) <= 4
    round_trip_s = put_s + 0.01
    # The wait for one file and its round trip, with the delay of the slowest producer.
    assert max(max(producer.latencies_s) for producer in producers) < 2 * round_trip_s + 0.11


def test_a_file_does_not_wait_for_responses_from_a_distant_store():
    steady = Producer(rates=[50], window=1000, batch_bytes=1_000_000)
    assert run(steady, Producer(**KEYED), put_s=0.45) >= 3.75


def test_a_producer_that_falls_silent_delays_one_file():
    async def scenario(uploader):
        uploader.start(Producer(rates=[50], window=1000, batch_bytes=1_000_000))
        paced = uploader.start(Producer(**KEYED))
        await asyncio.sleep(4.1)
        paced.rates, before = [1e-9] * len(paced.rates), len(uploader.puts)
        await asyncio.sleep(3)
        return [after[0] - put[0] for put, after in pairwise(uploader.puts[before - 1 :])]

    *usual_s, longest_s = sorted(with_uploader(scenario))
    assert usual_s == pytest.approx([0.25] * len(usual_s), abs=0.002)
    assert longest_s <= 0.375


def test_a_client_that_ignores_pauses_gets_ever_fewer():
    producer = Producer(obeys=False, **KEYED)
    assert run(producer, seconds=20) == 4
    assert 1 <= producer.pauses <= 3


def test_a_connection_with_other_traffic_is_not_paused():
    producer = Producer(**KEYED)
    producer.client.may_pause = False
    run(producer)
    assert producer.pauses == 0
