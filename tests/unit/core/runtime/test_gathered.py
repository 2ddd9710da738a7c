"""Requests that arrive while a call is in flight are batched."""

import asyncio
from collections.abc import Sequence

import pytest
from aquifer_core.errors import PreconditionError, UnavailableError
from aquifer_core.runtime.gathered import RequestBatcher
from fixtures.polling import eventually

WAIT_S = 60


class Oracle:
    """Returns ten times each request, once released.

    Attributes:
        groups: the batches received.
        refused: requests that fail any batch that contains them.
        failure: raised by every call.
        stuck: the call that hangs on its first attempt.
    """

    def __init__(self, *, most_at_once: int = 1, most_together: int = 4) -> None:
        self.groups: list[list[int]] = []
        self.open = asyncio.Event()
        self.refused: set[int] = set()
        self.failure: Exception | None = None
        self.stuck: list[int] | None = None
        self.gathered: RequestBatcher[int, int] = RequestBatcher(
            self._ask,
            most_at_once=most_at_once,
            most_together=most_together,
            is_of_one=lambda error: isinstance(error, PreconditionError),
        )

    async def _ask(self, questions: Sequence[int]) -> list[int]:
        self.groups.append(list(questions))
        await self.open.wait()
        if self.stuck == questions:
            self.stuck = None
            await asyncio.Event().wait()
        if self.failure is not None:
            raise self.failure
        if self.refused & set(questions):
            raise PreconditionError("refused")
        return [each * 10 for each in questions]

    async def asked(self, others: int) -> list[asyncio.Task[int]]:
        """Tasks for request 0, which is in flight, and for further queued ones."""
        tasks = [asyncio.create_task(self.gathered.answer(0))]
        await eventually(lambda: self.groups == [[0]], timeout_s=WAIT_S)
        tasks += [asyncio.create_task(self.gathered.answer(number + 1)) for number in range(others)]
        for _ in range(3):
            await asyncio.sleep(0)
        return tasks


@pytest.fixture
def oracle() -> Oracle:
    return Oracle()


async def test_queued_requests_are_batched_up_to_limit(oracle: Oracle) -> None:
    tasks = await oracle.asked(6)
    oracle.open.set()
    async with asyncio.timeout(WAIT_S):
        assert await asyncio.gather(*tasks) == [0, 10, 20, 30, 40, 50, 60]
        assert oracle.groups == [[0], [1, 2, 3, 4], [5, 6]]
        assert await oracle.gathered.answer(7) == 70


async def test_leader_lingers_only_after_a_shared_batch() -> None:
    """A request a few loop iterations late is included, as happens with gRPC calls from one packet."""
    oracle = Oracle(most_together=8)

    async def behind(question: int) -> int:
        for _ in range(4):
            await asyncio.sleep(0)
        return await oracle.gathered.answer(question)

    async def two(first: int) -> None:
        answers = asyncio.gather(oracle.gathered.answer(first), behind(first + 1))
        assert list(await answers) == [first * 10, first * 10 + 10]

    async with asyncio.timeout(WAIT_S):
        crowd = await oracle.asked(6)
        oracle.open.set()
        await asyncio.gather(*crowd)
        await two(10)
        assert oracle.groups[2:] == [[10, 11]]
        for question in range(20, 30):
            await oracle.gathered.answer(question)
        await two(30)
    assert oracle.groups[-2:] == [[30], [31]]


async def test_leader_linger_is_bounded() -> None:
    """The first request is sent even though a new one arrives in every loop iteration."""
    oracle = Oracle(most_together=1_000_000)
    async with asyncio.timeout(WAIT_S), asyncio.TaskGroup() as callers:
        crowd = await oracle.asked(6)
        oracle.open.set()
        await asyncio.gather(*crowd)
        first = callers.create_task(oracle.gathered.answer(10))
        others = 0
        while not first.done():
            others += 1
            callers.create_task(oracle.gathered.answer(10 + others))
            await asyncio.sleep(0)
    assert first.result() == 100
    assert sum(map(len, oracle.groups)) == 7 + 1 + others


async def test_a_leader_cancelled_while_it_waits_for_others_hands_over() -> None:
    oracle = Oracle(most_together=8)
    crowd = await oracle.asked(6)
    oracle.open.set()
    async with asyncio.timeout(WAIT_S):
        await asyncio.gather(*crowd)
        leader = asyncio.create_task(oracle.gathered.answer(10))
        follower = asyncio.create_task(oracle.gathered.answer(11))
        await asyncio.sleep(0)
        leader.cancel()
        assert await follower == 110
    assert oracle.groups[2:] == [[11]]


async def test_concurrent_calls_reach_the_limit() -> None:
    oracle = Oracle(most_at_once=2)
    async with asyncio.TaskGroup() as group:
        for number in range(4):
            group.create_task(oracle.gathered.answer(number))
        await eventually(lambda: len(oracle.groups) == 2, timeout_s=WAIT_S)
        oracle.open.set()
    assert sorted(number for asked in oracle.groups for number in asked) == [0, 1, 2, 3]


async def test_cancelled_leader_does_not_cancel_its_batch(oracle: Oracle) -> None:
    first, *others = await oracle.asked(3)
    first.cancel()
    await eventually(lambda: len(oracle.groups) == 2, timeout_s=WAIT_S)
    others[0].cancel()
    oracle.open.set()
    async with asyncio.timeout(WAIT_S):
        assert await asyncio.gather(*others[1:]) == [20, 30]
        assert await oracle.gathered.answer(9) == 90
    assert oracle.groups == [[0], [1, 2, 3], [2, 3], [9]]


async def test_cancelled_waiter_is_not_sent(oracle: Oracle) -> None:
    first, *others = await oracle.asked(3)
    others[0].cancel()
    others[2].cancel()
    await asyncio.wait([others[0], others[2]])
    oracle.open.set()
    async with asyncio.timeout(WAIT_S):
        assert await asyncio.gather(first, others[1]) == [0, 20]
    assert oracle.groups == [[0], [2]]


async def test_outage_fails_whole_batch_without_retry(oracle: Oracle) -> None:
    tasks = await oracle.asked(3)
    oracle.failure = UnavailableError("down")
    oracle.open.set()
    async with asyncio.timeout(WAIT_S):
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        assert all(isinstance(outcome, UnavailableError) for outcome in outcomes)
        assert oracle.groups == [[0], [1, 2, 3]]
        oracle.failure = None
        assert await oracle.gathered.answer(9) == 90


@pytest.mark.parametrize("refused", [1, 3, 4])
async def test_invalid_request_is_isolated_by_bisection(oracle: Oracle, refused: int) -> None:
    tasks = await oracle.asked(4)
    oracle.refused = {refused}
    oracle.open.set()
    async with asyncio.timeout(WAIT_S):
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
    assert isinstance(outcomes.pop(refused), PreconditionError)
    assert outcomes == [each * 10 for each in range(5) if each != refused]
    assert [1, 2] in oracle.groups
    assert [3, 4] in oracle.groups
    assert len(oracle.groups) == 6


async def test_leader_cancelled_during_bisection_hands_over(
    oracle: Oracle,
) -> None:
    first, *others = await oracle.asked(4)
    oracle.refused, oracle.stuck = {1}, [3, 4]
    oracle.open.set()
    await eventually(lambda: oracle.groups[-1] == [3, 4], timeout_s=WAIT_S)
    others[0].cancel()
    async with asyncio.timeout(WAIT_S):
        assert await asyncio.gather(first, *others[1:]) == [0, 20, 30, 40]
        with pytest.raises(asyncio.CancelledError):
            await others[0]
    assert oracle.groups[-2:] == [[3, 4], [3, 4]]
