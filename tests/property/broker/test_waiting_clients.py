"""How long a client that waits for each write has to wait, and how many PUTs it causes, in virtual time."""

import asyncio
from statistics import median

import pytest
from fixtures.broker.logs import NOW_MS
from fixtures.broker.producer_models import Producer, Uploader, WaitingClient, with_uploader

USUAL, CAP = "diskless.wal.puts.per.second", "diskless.wal.max.puts.per.second"
FREE = {USUAL: "1000"}
COMMIT_S = 0.01


def steady(*clients, properties=None, put_s=0.04, warm_up_s=4, seconds=4):
    """Returns the PUTs per second after the warm-up, and who is reported in the end."""

    async def scenario(uploader):
        for each in clients:
            uploader.start(each)
        await asyncio.sleep(warm_up_s)
        return await uploader.puts_per_s(seconds), uploader.windows.behind()

    return with_uploader(scenario, properties, put_s)


@pytest.mark.parametrize(
    "shape",
    [
        {},
        {"partitions": 3},
        {"value_bytes": 100_000},
        {"timestamp_ms": lambda _: NOW_MS},
        {"timestamp_ms": lambda created_s: int(created_s * 1000)},
    ],
    ids=["one record", "three requests", "large records", "constant times", "wrong clock"],
)
def test_a_waiting_client_waits_only_for_the_store_and_is_reported(shape):
    client = WaitingClient(**shape)
    puts_per_s, (found,) = steady(client)
    assert 17 <= puts_per_s <= 20
    assert median(client.waits_s) < 0.04 + COMMIT_S + 0.005
    assert (found.client_id, found.waits_for_each_write) == ("waiter", True)
    assert found.window_requests == client.partitions
    assert found.requests_per_s == pytest.approx(puts_per_s * client.partitions, rel=0.15)


@pytest.mark.parametrize(
    ("properties", "most_per_s", "setting"),
    [({}, 25, CAP), ({CAP: "10"}, 10, CAP), ({USUAL: "4"}, 4, USUAL)],
)
def test_waiting_clients_stay_within_the_maximum(properties, most_per_s, setting):
    clients = [WaitingClient(work_s=0.001 * (1 + number)) for number in range(3)]
    puts_per_s, behind = steady(*clients, properties=properties, put_s=0.002, warm_up_s=5)
    assert most_per_s - 1 <= puts_per_s <= most_per_s + 0.25
    assert {(found.broker_setting, found.puts_per_s) for found in behind} == {(setting, most_per_s)}


@pytest.mark.parametrize("properties", [{}, FREE], ids=["billed", "free but slow"])
@pytest.mark.parametrize("brokers", [1, 2, 3])
def test_a_client_that_waits_for_several_brokers_is_served_and_reported(brokers, properties):
    async def scenario(first):
        uploaders = [first, *(Uploader(properties, 0.04) for _ in range(brokers - 1))]
        client = WaitingClient()
        task = first.tasks.start(client.run(*uploaders))
        await asyncio.sleep(10)
        client.waits_s.clear()
        await asyncio.sleep(10)
        behind = [found for each in uploaders for found in each.windows.behind()]
        client.is_done = True
        await task
        return len(client.waits_s) / 10, behind

    writes_per_s, behind = with_uploader(scenario, properties)
    assert writes_per_s >= 15
    assert {found.waits_for_each_write for found in behind} == {True}


@pytest.mark.parametrize("window", [1, 5])
def test_many_slow_steady_loads_cost_four_puts_a_second(window):
    rates = [0.7, 1, 1.5, 2, 2.5, 3, 3.2, 3.4, 3.6, 5, 7]
    producers = [Producer(rates=[rate], window=window, obeys=False) for rate in rates]
    assert steady(*producers, seconds=30) == (4, [])


@pytest.mark.parametrize("work_s", [0.1, 0.3, 2])
def test_occasional_writes_cost_at_most_four_puts_a_second(work_s):
    puts_per_s, behind = steady(WaitingClient(work_s=work_s))
    assert 0 < puts_per_s <= 4
    assert behind == []


@pytest.mark.parametrize("rate", [10, 100, 1000])
def test_a_steady_load_with_one_request_in_flight_is_not_waiting(rate):
    producer = Producer(rates=[rate], window=1, batch_bytes=1_000_000, obeys=False)
    assert steady(producer) == (4, [])


def test_a_steady_load_beside_a_waiting_client_is_not_reported():
    steady_load = Producer(rates=[10], client_id="steady")
    _, behind = steady(WaitingClient(), steady_load, warm_up_s=8)
    assert [found.client_id for found in behind] == ["waiter"]


def test_early_uploads_end_when_the_client_stops_waiting():
    async def scenario(uploader):
        waiting = WaitingClient()
        task = uploader.tasks.start(waiting.run(uploader))
        await asyncio.sleep(4)
        assert await uploader.puts_per_s(1) > 15
        waiting.is_done = True
        await task
        uploader.start(Producer(rates=[18], window=1, obeys=False, client=waiting.client))
        await asyncio.sleep(11)
        return await uploader.puts_per_s(4)

    assert with_uploader(scenario) == 4


@pytest.mark.parametrize("work_s", [0.001, 0.3])
def test_with_free_requests_no_write_waits_for_its_turn(work_s):
    client = WaitingClient(work_s=work_s)
    _, behind = steady(client, properties=FREE, put_s=0.002, warm_up_s=1, seconds=2)
    assert max(client.waits_s) < 0.002 + COMMIT_S + 0.001
    assert behind == []


def test_with_free_requests_a_file_gathers_while_the_last_ones_are_under_way():
    producers = [Producer(rates=[2000], window=1_000_000, obeys=False) for _ in range(4)]
    puts_per_s, _ = steady(*producers, properties=FREE, put_s=0.01, warm_up_s=0.2, seconds=1)
    assert 45 <= puts_per_s <= 70
    assert max(producer.latency_s for producer in producers) < 0.06


def test_with_free_requests_a_slow_upload_holds_up_no_other_producer():
    async def scenario(uploader):
        uploader.put_s_per_mb, small = 1, uploader.start(WaitingClient())
        await asyncio.sleep(1)
        small.is_done = True
        await asyncio.sleep(0.1)
        large = uploader.start(WaitingClient(value_bytes=900_000))
        await asyncio.sleep(0.001)
        large.is_done, small = True, uploader.start(WaitingClient())
        await asyncio.sleep(0.8)
        return large.waits_s, small.waits_s

    large_s, small_s = with_uploader(scenario, FREE, put_s=0.002)
    assert not large_s
    assert len(small_s) > 50
    assert max(small_s) < 3 * (0.002 + COMMIT_S)
