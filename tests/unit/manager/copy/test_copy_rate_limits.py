"""Copy rate limits per broker (KIP-956)."""

import asyncio

import pytest
from aquifer_manager.domain.copy.rate_limits import CopyRateLimits
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType
from fixtures.manager.world import SteppedClock, partition

A, B, C = (TaskKey(partition(number=number), TaskType.COPY) for number in range(3))


async def in_debt(total: int | None = None) -> tuple[CopyRateLimits, SteppedClock]:
    """Broker 1 may copy 100 bytes per second, and is 1,000 ahead."""
    clock = SteppedClock()
    limits = CopyRateLimits(total, clock=clock)
    limits.set_broker_rate(1, 100)
    await clock.advance(1)
    assert limits.wait_s(A, 1, 1100) == 0
    return limits, clock


async def test_a_waiting_broker_takes_nothing_from_others() -> None:
    limits, _ = await in_debt(total=2000)
    assert limits.wait_s(B, 1, 10**9) == pytest.approx(10, abs=0.1)
    assert limits.wait_s(C, 2, 100) == 0


@pytest.mark.parametrize(
    ("rate", "waits_s"), [(1000, [1, 1.5]), (10, [100, 150]), (None, [0, 0])], ids=str
)
async def test_waiting_copies_follow_a_new_rate(rate: int | None, waits_s: list[float]) -> None:
    limits, _ = await in_debt()
    assert [limits.wait_s(key, 1, 500) for key in (B, C)] == pytest.approx([10, 15], rel=0.01)
    assert limits.set_broker_rate(1, 100) == []
    assert limits.set_broker_rate(1, rate) == [B, C]
    assert [limits.wait_s(key, 1, 500) for key in (B, C)] == pytest.approx(waits_s, rel=0.01)


async def test_a_copy_pays_its_broker_once_while_it_waits_for_the_total() -> None:
    limits, clock = await in_debt(total=50)
    await clock.advance(11)
    assert limits.wait_s(B, 1, 5000) == pytest.approx(10, abs=0.1)
    await clock.advance(11)
    assert limits.wait_s(B, 1, 5000) == 0


async def test_a_repair_notices_that_the_limit_is_gone() -> None:
    limits, clock = await in_debt()
    waiting = asyncio.create_task(limits.wait(B, 1, 500))
    await clock.advance(2)
    assert not waiting.done()
    limits.set_broker_rate(1, None)
    await clock.advance(1)
    assert waiting.done()
