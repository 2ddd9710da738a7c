"""Clients that hold request budget: stalled in mid-request, not reading, in a long poll, or muted."""

import asyncio
import time

from aquifer_broker.protocol.client import Client, Deferred, Reply
from fixtures.broker.listener import (
    ANSWER,
    Listeners,
    answer,
    busy_count,
    connection_count,
    under_both_loops,
    worker_count,
)
from fixtures.polling import eventually


@under_both_loops
async def test_stalled_request_does_not_block_other_clients(net: Listeners) -> None:
    """Otherwise a few hundred disconnected producers could hold the whole budget for ten minutes."""
    server = await net.listen(max_stall_s=0.0)
    budget = server.budget.memory
    stalled = await net.connect(server)
    stalled.send(bytes(2_900_000), announced=3_000_000)
    await eventually(lambda: budget.used == 2_900_000)
    await server.close_idle()
    assert connection_count(server) == 1

    other = await net.connect(server)
    assert await other.is_served(bytes(200_000))
    served = asyncio.create_task(other.is_served(bytes(3_000_000)))
    await eventually(lambda: server.budget.waiting)
    await server.close_idle()
    assert await served
    await stalled.closed()
    await eventually(lambda: budget.used == 0)
    assert connection_count(server) == 1


@under_both_loops
async def test_a_client_that_does_not_read_its_response_holds_no_budget(net: Listeners) -> None:
    answered = asyncio.Event()

    async def long_answer(frame: memoryview, client: Client) -> Reply:
        answered.set()
        return Reply([bytes(30_000_000)])

    server = await net.listen(long_answer)
    (await net.connect(server)).send(bytes(900_000))
    await answered.wait()
    assert (server.budget.memory.used, busy_count(server)) == (0, 1)


@under_both_loops
async def test_a_large_long_poll_ends_when_others_wait_for_its_memory(net: Listeners) -> None:
    async def long_poll(frame: memoryview, client: Client) -> Reply | None:
        if frame[0]:
            await eventually(lambda: client.long_polls_ended)
        else:
            assert not client.long_polls_ended
        return await answer(frame, client)

    server = await net.listen(long_poll, max_stall_s=0.0)
    polling, other = await net.connect(server), await net.connect(server)
    polled = asyncio.create_task(polling.is_served(b"p" * 3_000_000))
    await eventually(lambda: busy_count(server))
    served = asyncio.create_task(other.is_served(bytes(3_000_000)))
    await eventually(lambda: server.budget.waiting)
    await server.close_stalled()
    assert await polled
    assert await served
    assert await polling.is_served(b"\0")


@under_both_loops
async def test_a_request_behind_unread_responses_is_stalled(net: Listeners) -> None:
    async def long_answer() -> Reply:
        return Reply([bytes(30_000_000)])

    async def dispatch(frame: memoryview, client: Client) -> Reply | Deferred[Reply] | None:
        return Deferred(long_answer) if frame == b"deferred" else await answer(frame, client)

    server = await net.listen(dispatch, max_stall_s=0.0)
    deaf, other = await net.connect(server), await net.connect(server)
    deaf.send(b"deferred")
    deaf.send(bytes(3_000_000))
    await eventually(lambda: server.budget.memory.used == 3_000_000)
    served = asyncio.create_task(other.is_served(bytes(3_000_000)))

    async def is_answered() -> bool:
        await server.close_stalled()
        return served.done()

    await eventually(is_answered)
    assert await served
    assert connection_count(server) == 1


class Muting:
    """A dispatch that mutes the sender of a request that starts with `m`."""

    def __init__(self, seconds: float = 3600) -> None:
        self.seconds = seconds
        self.started_s: list[float] = []

    async def __call__(self, frame: memoryview, client: Client) -> Reply | None:
        self.started_s.append(time.monotonic())
        if frame[:1] == b"m":
            client.muted_until_s = time.monotonic() + self.seconds
        return await answer(frame, client)


@under_both_loops
async def test_a_muted_client_is_served_after_its_throttle_time(net: Listeners) -> None:
    muting = Muting(0.05)
    muted = await net.connect(await net.listen(muting))
    muted.send(b"m")
    muted.send(bytes(900_000))
    assert await muted.reader.readexactly(2 * len(ANSWER)) == 2 * ANSWER
    assert muting.started_s[1] >= muting.started_s[0] + 0.05


@under_both_loops
async def test_muted_clients_stay_open_and_block_neither_others_nor_shutdown(
    net: Listeners,
) -> None:
    muting = Muting()
    server = await net.listen(muting, max_idle_s=0.0, max_stall_s=0.0, drain_timeout_s=3600)
    for size in (0, 900_000, 900_000, 5_000_000):
        muted = await net.connect(server)
        assert await muted.is_served(b"m")
        if size:
            muted.send(bytes(size))
    await eventually(lambda: server.budget.memory.used >= 500_000)
    await server.close_idle()
    other = await net.connect(server)
    assert await other.is_served(bytes(400_000))
    assert await other.is_served(bytes(5_000_000))
    assert (connection_count(server), len(muting.started_s)) == (5, 6)
    assert server.budget.memory.used < 600_000
    await server.__aexit__()
    assert worker_count(server) == 0


@under_both_loops
async def test_the_worker_of_a_muted_client_ends_when_it_leaves(net: Listeners) -> None:
    """With 40 requests the socket is no longer being read."""
    muting = Muting()
    server = await net.listen(muting)
    for requests in (0, 1, 40):
        muted = await net.connect(server)
        assert await muted.is_served(b"m")
        muting.started_s.clear()
        muted.writer.write(b"\0\0\0\1m" * requests)
        muted.writer.write_eof()
        await eventually(lambda: worker_count(server) == 0)
        assert len(muting.started_s) == requests
