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
    group: asyncio.TaskGroup, places: ReadPermits, reader: Hashable, order: list[Permit]
) -> tuple[Permit, asyncio.Task[None]]:
    """Requests a permit, and records in `order` when it is granted."""
    place = places.place(reader)

    async def take() -> None:
        await place.take()
        order.append(place)

    before = places.waiting
    task = group.create_task(take())
    await eventually(lambda: places.waiting == before + 1)
    return place, task


def _is_longer(order: list[Permit], before: int) -> bool:
    return len(order) > before


async def test_no_waiting_without_a_limit() -> None:
    places = ReadPermits()
    for _ in range(1000):
        await places.place("reader").take()

    assert places.used == 1000


async def test_permits_are_round_robin_and_fifo_per_reader() -> None:
    places = ReadPermits(_Limit(1), linger_s=_LONG_S)
    order: list[Permit] = []
    async with asyncio.TaskGroup() as group:
        held = places.place("greedy")
        await held.take()
        much = [(await _waiting(group, places, "greedy", order))[0] for _ in range(3)]
        little = (await _waiting(group, places, "modest", order))[0]
        for _ in range(4):
            order_before = len(order)
            held.give_back()
            await eventually(partial(_is_longer, order, order_before))
            assert places.used == 1
            held = order[-1]

    assert order == [much[0], little, much[1], much[2]]
    assert places.waiting == 0


async def test_raised_limit_admits_waiters_and_lowered_one_revokes_nothing() -> None:
    limit = _Limit(1)
    places = ReadPermits(limit, linger_s=_LONG_S)
    order: list[Permit] = []
    async with asyncio.TaskGroup() as group:
        await places.place("a").take()
        asked = [(await _waiting(group, places, "b", order))[0] for _ in range(3)]
        limit.value = 3
        places.wake()
        await eventually(lambda: len(order) == 2)
        assert places.used == 3
        limit.value = 1
        places.wake()
        assert places.used == 3
        order[0].give_back()
        order[1].give_back()
        assert places.waiting == 1
        limit.value = float("inf")
        places.wake()

    assert order == asked


async def test_permit_release_is_idempotent() -> None:
    places = ReadPermits(_Limit(2), linger_s=_LONG_S)
    first, second = places.place("a"), places.place("b")
    await first.take()
    await second.take()
    for _ in range(3):
        first.give_back()

    assert places.used == 1
    never = places.place("c")
    never.give_back()
    assert places.used == 1


async def test_cancelled_waiter_leaves_no_state() -> None:
    places = ReadPermits(_Limit(1), linger_s=_LONG_S)
    order: list[Permit] = []
    async with asyncio.TaskGroup() as group:
        held = places.place("a")
        await held.take()
        gone, task = await _waiting(group, places, "b", order)
        stays = (await _waiting(group, places, "c", order))[0]
        task.cancel()
        await asyncio.wait([task])
        assert places.waiting == 1
        gone.give_back()
        assert places.used == 1
        held.give_back()

    assert order == [stays]
    assert places.used == 1


async def test_permit_of_cancelled_waiter_passes_to_next() -> None:
    places = ReadPermits(_Limit(1), linger_s=_LONG_S)
    order: list[Permit] = []
    async with asyncio.TaskGroup() as group:
        held = places.place("a")
        await held.take()
        _, task = await _waiting(group, places, "b", order)
        stays = (await _waiting(group, places, "c", order))[0]
        held.give_back()
        task.cancel()

    assert order == [stays]
    assert places.used == 1


async def test_idle_reader_loses_its_permit() -> None:
    places = ReadPermits(_Limit(1), linger_s=0.01)
    idle = places.place("a")
    await idle.take()
    idle.taken_from()
    idle.taken_from()

    async with asyncio.timeout(60):
        await places.place("b").take()

    assert not idle.held
    assert places.used == 1


async def test_permit_is_held_while_read_is_in_flight() -> None:
    places = ReadPermits(_Limit(1), linger_s=0.0)
    reading = places.place("a")
    await reading.take()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.02):
            await places.place("b").take()

    assert reading.held
    assert places.waiting == 0


async def test_peak_usage_resets() -> None:
    taken: list[int] = []
    places = ReadPermits(on_used=lambda: taken.append(1))
    held = [places.place("a") for _ in range(3)]
    for place in held:
        await place.take()
    held[0].give_back()
    held[1].give_back()
    assert places.most_used == 3
    places.reset_most_used()
    assert places.most_used == 1
    assert len(taken) == 3
