import asyncio
import math
from collections import Counter
from collections.abc import Hashable
from functools import partial

from aquifer_broker.tiering.reads.admission.fair_queue import FairQueue, Turn
from fixtures.polling import eventually


class _Limit:
    def __init__(self, value: float) -> None:
        self.value = value

    def __call__(self) -> float:
        return self.value


async def _held(queue: FairQueue, reader: Hashable) -> Turn:
    turn = queue.new_turn(reader, 1)
    assert await queue.take(turn)
    return turn


async def _waiting(
    group: asyncio.TaskGroup, queue: FairQueue, reader: Hashable, order: list[Turn], size_bytes=1
) -> tuple[Turn, asyncio.Task[None]]:
    """Requests a turn, and records in `order` when it is given."""
    turn = queue.new_turn(reader, size_bytes)

    async def take() -> None:
        assert await queue.take(turn)
        order.append(turn)

    before = queue.waiting
    task = group.create_task(take())
    await eventually(lambda: queue.waiting == before + 1)
    return turn, task


def _is_longer(order: list[Turn], before: int) -> bool:
    return len(order) > before


async def _pass_on(queue: FairQueue, held: Turn, order: list[Turn]) -> None:
    """Releases the only turn again and again, until no read waits."""
    while queue.waiting:
        order_before = len(order)
        queue.release(held)
        await eventually(partial(_is_longer, order, order_before))
        assert queue.held == 1
        held = order[-1]


async def test_no_waiting_without_a_limit() -> None:
    queue = FairQueue(_Limit(math.inf))
    for _ in range(1000):
        await _held(queue, "reader")

    assert queue.held == 1000


async def test_readers_alternate_and_each_one_is_served_in_order() -> None:
    queue, order = FairQueue(_Limit(1)), []
    async with asyncio.TaskGroup() as group:
        held = await _held(queue, "other")
        much = [(await _waiting(group, queue, "greedy", order))[0] for _ in range(3)]
        little = (await _waiting(group, queue, "modest", order))[0]
        await _pass_on(queue, held, order)

    assert order == [much[0], little, much[1], much[2]]


async def test_readers_get_the_same_bytes_whatever_the_size_of_their_reads() -> None:
    queue, order = FairQueue(_Limit(1)), []
    async with asyncio.TaskGroup() as group:
        held = await _held(queue, "other")
        for size_bytes in [4] * 4 + [1] * 10:
            await _waiting(group, queue, f"reads of {size_bytes}", order, size_bytes)
        await _pass_on(queue, held, order)

    assert Counter(turn.size_bytes for turn in order[:10]) == {4: 2, 1: 8}


async def test_a_slow_reader_saves_nothing_up() -> None:
    limit = _Limit(math.inf)
    queue, order = FairQueue(limit), []
    held = await _held(queue, "slow")
    for _ in range(100):
        queue.release(await _held(queue, "quick"))
    limit.value = 1
    async with asyncio.TaskGroup() as group:
        for _ in range(5):
            await _waiting(group, queue, "slow", order)
        quick = (await _waiting(group, queue, "quick", order))[0]
        await _pass_on(queue, held, order)

    assert quick in order[:3]


async def test_a_turn_that_is_taken_again_keeps_its_place() -> None:
    queue, order = FairQueue(_Limit(1)), []
    async with asyncio.TaskGroup() as group:
        refused = await _held(queue, "a")
        later = (await _waiting(group, queue, "a", order))[0]
        assert await queue.take(refused)
        assert (queue.held, later.is_held) == (1, False)
        queue.release(refused)

    assert order == [later]


async def test_an_abandoned_read_is_dropped_and_holds_nothing() -> None:
    queue = FairQueue(_Limit(1))

    assert not await queue.take(queue.new_turn("a", 1), is_abandoned=lambda: True)
    assert (queue.held, queue.waiting) == (0, 0)


async def test_raised_limit_admits_waiters_and_lowered_one_revokes_nothing() -> None:
    limit = _Limit(1)
    queue, order = FairQueue(limit), []
    async with asyncio.TaskGroup() as group:
        await _held(queue, "a")
        asked = [(await _waiting(group, queue, "b", order))[0] for _ in range(3)]
        limit.value = 3
        queue.give_turns()
        await eventually(lambda: len(order) == 2)
        assert queue.held == 3
        limit.value = 1
        queue.give_turns()
        assert queue.held == 3
        queue.release(order[0])
        queue.release(order[1])
        assert queue.waiting == 1
        limit.value = math.inf
        queue.give_turns()

    assert order == asked


async def test_release_is_idempotent() -> None:
    queue = FairQueue(_Limit(2))
    first = await _held(queue, "a")
    await _held(queue, "b")
    for _ in range(3):
        queue.release(first)

    assert queue.held == 1
    queue.release(queue.new_turn("c", 1))
    assert queue.held == 1


async def test_cancelled_waiter_leaves_no_state() -> None:
    queue, order = FairQueue(_Limit(1)), []
    async with asyncio.TaskGroup() as group:
        held = await _held(queue, "a")
        gone, task = await _waiting(group, queue, "b", order)
        stays = (await _waiting(group, queue, "c", order))[0]
        task.cancel()
        await asyncio.wait([task])
        assert queue.waiting == 1
        queue.release(gone)
        assert queue.held == 1
        queue.release(held)

    assert order == [stays]
    assert queue.held == 1


async def test_turn_of_cancelled_waiter_passes_to_next() -> None:
    queue, order = FairQueue(_Limit(1)), []
    async with asyncio.TaskGroup() as group:
        held = await _held(queue, "a")
        _, task = await _waiting(group, queue, "b", order)
        stays = (await _waiting(group, queue, "c", order))[0]
        queue.release(held)
        task.cancel()

    assert order == [stays]
    assert queue.held == 1


async def test_peak_usage_resets() -> None:
    queue = FairQueue(_Limit(math.inf))
    held = [await _held(queue, "a") for _ in range(3)]
    queue.release(held[0])
    queue.release(held[1])
    assert queue.peak_held == 3
    queue.reset_peak()
    assert queue.peak_held == 1
