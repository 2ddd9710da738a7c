import asyncio
from collections.abc import Hashable
from functools import partial

import pytest
from aquifer_broker.tiering.reads.permits import Permit, ReadPermits
from fixtures.polling import eventually

_LONG_S = 600.0


class _Limit:
    def __init__(self, value: float) -> None:
        self.value = value

    def __call__(self) -> float:
        return self.value


async def _waiting(
    group: asyncio.TaskGroup, permits: ReadPermits, reader: Hashable, order: list[Permit]
) -> tuple[Permit, asyncio.Task[None]]:
    """Requests a permit, and records in `order` when it is granted."""
    permit = permits.new_permit(reader)

    async def take() -> None:
        await permit.take()
        order.append(permit)

    before = permits.waiting
    task = group.create_task(take())
    await eventually(lambda: permits.waiting == before + 1)
    return permit, task


def _is_longer(order: list[Permit], before: int) -> bool:
    return len(order) > before


async def test_no_waiting_without_a_limit() -> None:
    permits = ReadPermits()
    for _ in range(1000):
        await permits.new_permit("reader").take()

    assert permits.used == 1000


async def test_permits_are_round_robin_and_fifo_per_reader() -> None:
    permits = ReadPermits(_Limit(1), linger_s=_LONG_S)
    order: list[Permit] = []
    async with asyncio.TaskGroup() as group:
        held = permits.new_permit("greedy")
        await held.take()
        much = [(await _waiting(group, permits, "greedy", order))[0] for _ in range(3)]
        little = (await _waiting(group, permits, "modest", order))[0]
        for _ in range(4):
            order_before = len(order)
            held.release()
            await eventually(partial(_is_longer, order, order_before))
            assert permits.used == 1
            held = order[-1]

    assert order == [much[0], little, much[1], much[2]]
    assert permits.waiting == 0


async def test_raised_limit_admits_waiters_and_lowered_one_revokes_nothing() -> None:
    limit = _Limit(1)
    permits = ReadPermits(limit, linger_s=_LONG_S)
    order: list[Permit] = []
    async with asyncio.TaskGroup() as group:
        await permits.new_permit("a").take()
        asked = [(await _waiting(group, permits, "b", order))[0] for _ in range(3)]
        limit.value = 3
        permits.wake()
        await eventually(lambda: len(order) == 2)
        assert permits.used == 3
        limit.value = 1
        permits.wake()
        assert permits.used == 3
        order[0].release()
        order[1].release()
        assert permits.waiting == 1
        limit.value = float("inf")
        permits.wake()

    assert order == asked


async def test_permit_release_is_idempotent() -> None:
    permits = ReadPermits(_Limit(2), linger_s=_LONG_S)
    first, second = permits.new_permit("a"), permits.new_permit("b")
    await first.take()
    await second.take()
    for _ in range(3):
        first.release()

    assert permits.used == 1
    never = permits.new_permit("c")
    never.release()
    assert permits.used == 1


async def test_cancelled_waiter_leaves_no_state() -> None:
    permits = ReadPermits(_Limit(1), linger_s=_LONG_S)
    order: list[Permit] = []
    async with asyncio.TaskGroup() as group:
        held = permits.new_permit("a")
        await held.take()
        gone, task = await _waiting(group, permits, "b", order)
        stays = (await _waiting(group, permits, "c", order))[0]
        task.cancel()
        await asyncio.wait([task])
        assert permits.waiting == 1
        gone.release()
        assert permits.used == 1
        held.release()

    assert order == [stays]
    assert permits.used == 1


async def test_permit_of_cancelled_waiter_passes_to_next() -> None:
    permits = ReadPermits(_Limit(1), linger_s=_LONG_S)
    order: list[Permit] = []
    async with asyncio.TaskGroup() as group:
        held = permits.new_permit("a")
        await held.take()
        _, task = await _waiting(group, permits, "b", order)
        stays = (await _waiting(group, permits, "c", order))[0]
        held.release()
        task.cancel()

    assert order == [stays]
    assert permits.used == 1


async def test_idle_reader_loses_its_permit() -> None:
    permits = ReadPermits(_Limit(1), linger_s=0.01)
    idle = permits.new_permit("a")
    await idle.take()
    idle.renew()
    idle.renew()

    async with asyncio.timeout(60):
        await permits.new_permit("b").take()

    assert not idle.held
    assert permits.used == 1


async def test_permit_is_held_while_read_is_in_flight() -> None:
    permits = ReadPermits(_Limit(1), linger_s=0.0)
    reading = permits.new_permit("a")
    await reading.take()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.02):
            await permits.new_permit("b").take()

    assert reading.held
    assert permits.waiting == 0


async def test_peak_usage_resets() -> None:
    taken: list[int] = []
    permits = ReadPermits(on_used=lambda: taken.append(1))
    held = [permits.new_permit("a") for _ in range(3)]
    for permit in held:
        await permit.take()
    held[0].release()
    held[1].release()
    assert permits.peak_used == 3
    permits.reset_peak()
    assert permits.peak_used == 1
    assert len(taken) == 3
