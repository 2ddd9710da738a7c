"""What producers get from a store that takes less than they offer, in virtual time."""

import asyncio

import pytest
from aquifer_broker.diskless.committer import ProduceOptions
from aquifer_broker.diskless.writer import WriteRequest
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.batches.records import Record, encode_batch
from fixtures.broker.producer_models import now_s
from fixtures.storage.slow_stores import PARTITION, Load, SlowStore, measure, on_store
from kio.schema.errors import ErrorCode

LINK_BYTES_PER_S = 3e6
LARGE_BYTES = 9_000_000
"""One such batch exceeds a new writer's limit."""


def steady(store, loads, *, brokers=1, warm_up_s=20, seconds=40):
    async def scenario(*uploaders):
        for number, load in enumerate(loads):
            uploaders[number % brokers].start(load)
        await asyncio.sleep(warm_up_s)
        found = await measure(store, loads, seconds)
        found.store_wait_s = uploaders[0].writer.store_wait_s
        return found

    return on_store(store, scenario, brokers)


async def send(broker, size_bytes, *, timeout_s=30, sequence=None, **request_options):
    producer = {"producer_id": 7, "producer_epoch": 0, "base_sequence": sequence}
    record = Record(offset=0, timestamp_ms=0, value=bytes(size_bytes))
    batch = RecordBatch(encode_batch([record], **{} if sequence is None else producer))
    request = WriteRequest(
        connection=object(),
        options=ProduceOptions(True, 9),
        deadline_s=now_s() + timeout_s,
        **request_options,
    )
    write = await broker.writer.add(PARTITION, batch, request)
    await request.seal()
    return write.result


async def started(work):
    task = asyncio.create_task(work)
    await asyncio.sleep(0.01)
    return task


@pytest.mark.parametrize(
    ("producers", "request_bytes", "brokers", "latency_s"),
    [
        (1, 1_000_000, 1, 0.03),
        (4, 1_000_000, 1, 0.2),
        (40, 1_000_000, 1, 0.03),
        (40, 200_000, 1, 0.03),
        (12, 1_000_000, 3, 0.03),
    ],
)
def test_goodput_is_what_the_link_carries(producers, request_bytes, brokers, latency_s):
    store = SlowStore(bytes_per_s=LINK_BYTES_PER_S, latency_s=latency_s)
    loads = [Load(request_bytes=request_bytes) for _ in range(producers)]
    found = steady(store, loads, brokers=brokers)
    assert found.bytes_per_s > 0.9 * LINK_BYTES_PER_S
    assert "gave up" not in found.errors
    assert found.store_wait_s > 0.2


def test_a_file_that_needs_longer_than_its_time_out_is_stored_while_the_store_answers():
    found = steady(SlowStore(bytes_per_s=80_000), [Load()], warm_up_s=90, seconds=200)
    assert found.bytes_per_s > 0.9 * 80_000


def test_goodput_returns_after_a_fast_link_has_become_narrow():
    store, loads = SlowStore(bytes_per_s=1e8), [Load() for _ in range(16)]

    async def scenario(broker):
        for each in loads:
            broker.start(each)
        await asyncio.sleep(2)
        store.bytes_per_s = LINK_BYTES_PER_S
        await asyncio.sleep(30)
        narrow = await measure(store, loads, 30)
        store.bytes_per_s = 3e7
        await asyncio.sleep(3)
        return narrow, await measure(store, loads, 4)

    narrow, wide = on_store(store, scenario)
    assert narrow.bytes_per_s > 0.9 * LINK_BYTES_PER_S
    assert wide.bytes_per_s > 0.8 * 3e7


@pytest.mark.parametrize("large_producers", [1, 40])
def test_a_small_producer_passes_the_large_ones(large_producers):
    small = Load(request_bytes=1000, bytes_per_s=4000)
    steady(
        SlowStore(bytes_per_s=LINK_BYTES_PER_S), [small, *(Load() for _ in range(large_producers))]
    )
    assert not small.errors
    assert small.acknowledged_bytes > 0.95 * 4000 * 40
    assert max(small.waits_s) < 1


def test_shares_are_equal_in_bytes_and_not_in_requests():
    loads = [Load(request_bytes=size) for size in (300_000, 300_000, 1_000_000, 1_000_000)]
    steady(SlowStore(bytes_per_s=LINK_BYTES_PER_S), loads)
    shares = [each.acknowledged_bytes for each in loads]
    assert min(shares) > 0.75 * max(shares)


@pytest.mark.parametrize(
    ("shape", "least_bytes_per_s"),
    [({"latency_s": 3}, 10e6), ({"connection_bytes_per_s": 3e6}, 20e6)],
    ids=["slow responses", "slow connections"],
)
def test_a_distant_store_gets_as_much_as_it_needs_in_flight(shape, least_bytes_per_s):
    found = steady(SlowStore(**shape), [Load() for _ in range(8)], seconds=15)
    assert found.bytes_per_s > least_bytes_per_s
    assert not found.errors


def test_a_store_that_limits_requests_gets_fewer_files():
    loads = [Load(request_bytes=10_000, bytes_per_s=1e5) for _ in range(4)]
    found = steady(SlowStore(puts_per_s=1), loads)
    assert found.puts_per_s <= 1.05
    assert not found.errors


def test_a_store_that_keeps_up_holds_nobody_back():
    loads = [Load(bytes_per_s=5e6) for _ in range(4)]
    found = steady(SlowStore(latency_s=0.2), loads, warm_up_s=6, seconds=5)
    assert (found.bytes_per_s, found.puts_per_s, found.store_wait_s) == (20e6, 4, 0)


@pytest.mark.parametrize("size_bytes", [1000, LARGE_BYTES])
def test_a_dead_store_fails_an_upload_after_ten_seconds(size_bytes):
    async def scenario(broker):
        result = await send(broker, size_bytes)
        await asyncio.sleep(0.01)
        return result.error, round(now_s()), broker.writer.buffer.used

    assert on_store(SlowStore(latency_s=3600), scenario) == (ErrorCode.kafka_storage_error, 10, 0)


def test_an_upload_stops_when_nobody_waits_for_it():
    store = SlowStore(bytes_per_s=1e6)

    async def scenario(broker):
        assert (await send(broker, LARGE_BYTES, timeout_s=3)).error is ErrorCode.request_timed_out
        await asyncio.sleep(0.1)
        assert broker.writer.buffer.used == 0
        await asyncio.sleep(20)

    on_store(store, scenario)
    assert store.sent_bytes < 3.1e6


def behind_a_large_file(scenario):
    """Returns the bytes that the link has carried besides that file, whose upload takes 0.9 s."""
    store = SlowStore(bytes_per_s=1e7)

    async def run(broker):
        first = await started(send(broker, LARGE_BYTES))
        await scenario(broker)
        await first
        await asyncio.sleep(2)
        assert (broker.writer.buffer.used, broker.writer.buffer.is_contended) == (0, False)

    on_store(store, run)
    return store.sent_bytes - LARGE_BYTES


def test_the_request_of_a_producer_that_has_left_is_not_uploaded():
    async def scenario(broker):
        left = []
        waiting = await started(send(broker, 1_000_000, has_left=lambda: bool(left)))
        left.append(True)
        assert (await waiting).error is ErrorCode.request_timed_out

    assert behind_a_large_file(scenario) < 1000


def test_a_batch_behind_a_refused_one_is_not_uploaded():
    async def scenario(broker):
        assert (await send(broker, 1_000_000, sequence=0, timeout_s=0.1)).error.retriable
        assert "earlier batch" in (await send(broker, 1_000_000, sequence=1)).message
        assert (await send(broker, 1_000_000, sequence=0)).error is ErrorCode.none

    assert behind_a_large_file(scenario) == pytest.approx(1_000_000, abs=1000)


def test_a_broker_that_withdraws_refuses_those_that_wait():
    async def scenario(broker):
        waiting = await started(send(broker, 1_000_000))
        broker.writer.give_up("withdrawn")
        assert (await waiting)[:2] == (ErrorCode.kafka_storage_error, "withdrawn")

    assert behind_a_large_file(scenario) < 1000


def test_a_cancelled_request_holds_no_room():
    async def scenario(broker):
        waiting = await started(send(broker, 1_000_000))
        assert broker.writer.buffer.waiting == 1
        waiting.cancel()
        await asyncio.wait([waiting])
        assert broker.writer.buffer.waiting == 0

    assert behind_a_large_file(scenario) < 1000
