"""For how long a read holds its turn, on a virtual clock."""

import asyncio
from typing import NamedTuple

import pytest
from aquifer_broker.tiering.reads.admission.admission import ReadAdmission
from aquifer_broker.tiering.reads.admission.backpressure import ReadBackpressure
from aquifer_broker.tiering.reads.admission.budget import ReadBudget
from aquifer_broker.tiering.reads.hot_traffic import HotTraffic
from aquifer_core.errors import QuotaExceededError
from fixtures.virtual_loop import run_virtually

_LINGER_S = 1.0


class _Result(NamedTuple):
    size_bytes: int


async def _read() -> _Result:
    return _Result(1)


def _one_at_a_time() -> ReadAdmission:
    hot = HotTraffic(lambda: 0.0)
    hot.seen()
    backpressure = ReadBackpressure(target_s=1.0, max_reads=1, hot=hot, linger_s=_LINGER_S)
    return ReadAdmission(ReadBudget(max_reads=10, budget_bytes=100), backpressure)


def test_a_reader_keeps_its_turn_while_it_fetches_parts_and_loses_it_when_idle() -> None:
    async def main() -> None:
        admission = _one_at_a_time()
        first = admission.admit("a", 1)
        await admission.run(first, _read)
        second = asyncio.create_task(admission.run(admission.admit("b", 1), _read))
        for _ in range(5):
            await asyncio.sleep(_LINGER_S / 2)
            admission.extend_turn(first)
        assert admission.queued_reads == 1

        await second
        assert not first.turn.is_held
        assert admission.held_turns == 1

    run_virtually(main())


def test_a_turn_is_held_while_the_read_is_in_flight() -> None:
    async def main() -> None:
        admission = _one_at_a_time()
        slow = admission.admit("a", 1)
        reading = asyncio.create_task(admission.run(slow, lambda: asyncio.sleep(60, _Result(1))))
        await asyncio.sleep(0)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(10 * _LINGER_S):
                await admission.run(admission.admit("b", 1), _read)

        assert slow.turn.is_held
        assert admission.queued_reads == 0
        await reading

    run_virtually(main())


async def test_without_backpressure_a_result_holds_its_size_in_the_budget_and_no_turn() -> None:
    budget = ReadBudget(max_reads=10, budget_bytes=100)
    admission = ReadAdmission(budget)
    ticket = admission.admit("a", 60)
    with pytest.raises(QuotaExceededError):
        admission.admit("b", 60)

    await admission.run(ticket, _read)
    assert (budget.reserved_bytes, admission.held_turns) == (1, 0)
    admission.release(ticket)
    assert (budget.reads, budget.reserved_bytes) == (0, 0)
