"""What waits, what is sent together, and what is never sent."""

import asyncio

import pytest
from aquifer_core.errors import UnavailableError
from aquifer_rpc.client import call_batches
from aquifer_rpc.client.call_batches import CallBatches
from aquifer_rpc.client.call_limit import CallLimit
from fixtures.polling import eventually
from google.protobuf.wrappers_pb2 import Int32Value


class Server:
    def __init__(self, **options):
        self.calls, self.answers = [], asyncio.Event()
        self.batches = CallBatches(self._send, **options)

    def submit(self, *numbers):
        return [self.batches.submit(Int32Value(value=number)) for number in numbers]

    async def _send(self, writes):
        self.calls.append(numbers := [write.value for write in writes])
        await self.answers.wait()
        if min(numbers) < 0:
            raise UnavailableError("down")
        return [2 * number for number in numbers]


async def test_four_calls_carry_whatever_waits():
    server = Server()
    results = server.submit(*range(2_000))
    await eventually(lambda: len(server.calls) == 4)
    await asyncio.sleep(0.1)
    assert len(server.calls) == 4
    server.answers.set()
    assert await asyncio.gather(*results) == list(range(0, 4_000, 2))
    assert len(server.calls) <= 16


async def test_a_caller_that_gives_up_neither_interrupts_nor_repeats_a_call():
    server = Server()
    first, second = server.submit(1, 2)
    await eventually(lambda: server.calls)
    unsent, last = server.submit(3, 4)
    first.cancel()
    unsent.cancel()
    server.answers.set()
    assert (await second, await last) == (4, 8)
    assert server.calls == [[1, 2], [4]]


async def test_a_failed_call_fails_its_writes_and_is_not_repeated():
    server = Server()
    server.answers.set()
    outcomes = await asyncio.gather(*server.submit(1, -1), return_exceptions=True)
    assert [type(outcome) for outcome in outcomes] == [UnavailableError] * 2
    assert server.calls == [[1, -1]]


async def test_a_write_that_has_waited_too_long_is_not_sent(monkeypatch):
    monkeypatch.setattr(call_batches, "MAX_WAIT_S", -1)
    server = Server()
    with pytest.raises(UnavailableError, match="was not sent"):
        await server.submit(1)[0]
    assert not server.calls


@pytest.mark.parametrize(("slow_s", "size"), [(-1, 32), (3_600, 500)])
async def test_batches_follow_what_the_server_finishes_in_time(slow_s, size):
    server = Server(slow_s=slow_s)
    server.answers.set()
    await asyncio.gather(*server.submit(*range(5_000)))
    assert len(server.calls[-2]) == size


async def test_a_call_beyond_the_limit_waits_and_is_then_refused():
    limit = CallLimit(1, max_wait_s=0.01)
    async with limit:
        with pytest.raises(UnavailableError, match="was not sent"):
            await limit.__aenter__()
    async with limit:
        pass
