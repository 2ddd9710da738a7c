"""Turns on the event loop, and the admission of long requests."""

import asyncio

import pytest
from aquifer_broker.protocol import pacing
from aquifer_broker.protocol.client import Client
from aquifer_broker.protocol.pacing import MAX_WORKING, AbandonedRequestError, Pace, Pacer


@pytest.fixture(autouse=True)
def _no_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacing, "SLICE_S", -1.0)


def pace_of(pacer: Pacer, host: str = "a") -> Pace:
    return Pace(pacer, Client(host=host, port=1, listener="L"))


async def test_other_work_runs_during_a_long_loop() -> None:
    seen: list[int] = []
    loop = asyncio.get_running_loop()
    loop.call_soon(seen.append, -1)
    await pace_of(Pacer()).map(seen.append, range(200))
    assert 0 < seen.index(-1) < 100
    assert [each for each in seen if each >= 0] == list(range(200))


async def test_few_requests_work_at_a_time_and_senders_alternate() -> None:
    pacer, working, most, started = Pacer(), set(), 0, []

    async def request(host: str) -> None:
        nonlocal most
        pace = pace_of(pacer, host)
        await pace.turn()
        started.append(host)
        working.add(pace)
        most = max(most, len(working))
        await pace.in_thread(lambda: None)
        await pace.map(str, range(100))
        working.remove(pace)

    await asyncio.gather(*(request("many") for _ in range(20)), request("one"))
    assert most == MAX_WORKING
    assert started.index("one") == 1


async def test_requests_that_wait_or_are_cancelled_keep_no_place() -> None:
    pacer, never = Pacer(), asyncio.Event()

    async def long_poll() -> None:
        pace = pace_of(pacer)
        await pace.turn()
        await pacer.keeping_admission(pace, never.wait(), 0.01)

    tasks = [asyncio.create_task(long_poll()) for _ in range(4 * MAX_WORKING)]
    await asyncio.sleep(0)
    for task in tasks[::2]:
        task.cancel()
    async with asyncio.timeout(30):
        assert await pace_of(pacer).in_thread(lambda: 5) == 5
    never.set()
    await asyncio.gather(*tasks[1::2])


async def test_busy_connections_do_not_keep_long_requests_out() -> None:
    pacer, done = Pacer(), asyncio.Event()

    async def pipeline() -> None:
        while not done.is_set():
            await pacer.turn(pace_of(pacer), admit=False)

    tasks = [asyncio.create_task(pipeline()) for _ in range(2 * MAX_WORKING)]
    await asyncio.sleep(0)
    pace = pace_of(pacer)
    async with asyncio.timeout(30):
        await pace.turn()
    done.set()
    await asyncio.gather(*tasks)
    assert pace.is_admitted


async def test_only_a_read_only_request_ends_when_its_client_leaves() -> None:
    pace = pace_of(Pacer())
    pace.client.leave()
    await pace.turn()
    pace.is_read_only = True
    with pytest.raises(AbandonedRequestError):
        await pace.turn()
