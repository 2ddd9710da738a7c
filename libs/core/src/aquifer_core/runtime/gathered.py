"""Batches concurrent requests into fewer calls.

A lone request is sent immediately. Under load, one call serves many requests and amortizes its overhead: the
batch leader yields to the event loop for as long as more requests arrive. Every result comes from a call that
started after its request was submitted.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any, Final

__all__ = ["RequestBatcher"]


_LEAD: Final = object()

_MAX_IDLE_ITERATIONS: Final = 16
"""Event loop iterations to wait without a new request; gRPC needs a few per received call."""
_MAX_ITERATIONS: Final = 128

type _Turn = asyncio.Future[Any]


class RequestBatcher[Q, A]:
    """Runs batches in the callers' tasks: one caller leads each batch and the others wait.

    There is no background task to close. If a leader is cancelled, the rest of its batch retries.
    """

    def __init__(
        self,
        ask: Callable[[Sequence[Q]], Awaitable[Sequence[A]]],
        *,
        most_at_once: int = 1,
        most_together: int,
        is_of_one: Callable[[Exception], bool] = lambda _: False,
        slot: Callable[[], AbstractAsyncContextManager[object]] | None = None,
        gather_s: Callable[[], float] = lambda: 0,
    ) -> None:
        """Configures the batcher.

        Args:
            ask: returns the results of a batch, in order; idempotent.
            most_at_once: maximum number of batches in progress at the same time, at least 1.
            most_together: maximum batch size, at least 1.
            is_of_one: whether an error may be caused by a single request. If so, the batch is bisected to
                isolate it; any other error fails the whole batch, as all do by default.
            slot: a limit that the calls share with other work, in place of `most_at_once`. A batch stays open
                while it waits for a slot, and `ask` runs inside the slot.
            gather_s: returns how long a batch that is not full waits for more requests.
        """
        self._ask = ask
        self._max_calls = most_at_once
        self._max_batch_size = most_together
        self._may_be_of_one_request = is_of_one
        self._slot = slot
        self._gather_s = gather_s
        self._leaders = 0
        self._recent_batch_size = 0
        self._waiting: deque[tuple[Q, _Turn]] = deque()

    async def answer(self, question: Q) -> A:
        """Submit a request and return its result, or raise its error."""
        if self._leaders < self._max_calls:
            self._leaders += 1
        else:
            answered: Any = await self._turn(question)
            if answered is not _LEAD:
                return answered  # type: ignore[no-any-return]
        if self._slot is not None:
            return await self._lead_in_slot(question, self._slot)
        try:
            await self._wait_for_more()
            return await self._send(question, self._group())
        finally:
            self._hand_over()

    async def _turn(self, question: Q) -> Any:
        """Waits for a response, or for being the next to lead."""
        turn: _Turn = asyncio.get_running_loop().create_future()
        self._waiting.append((question, turn))
        try:
            return await turn
        except asyncio.CancelledError:
            # Otherwise the future is cancelled and later skipped in the queue.
            if not turn.cancelled() and turn.exception() is None and turn.result() is _LEAD:
                self._hand_over()
            raise

    async def _lead_in_slot(
        self, question: Q, slot: Callable[[], AbstractAsyncContextManager[object]]
    ) -> A:
        """Leads only until it has a slot, so that the next batch can gather during the call."""
        async with AsyncExitStack() as stack:
            try:
                await self._wait_for_more()
                await stack.enter_async_context(slot())
                group = self._group()
            finally:
                self._hand_over()
            try:
                return await self._send(question, group)
            finally:
                # A cancellation puts the rest of the batch back, and all leaders may have left by then.
                if not self._leaders:
                    self._leaders += 1
                    self._hand_over()

    async def _send(self, question: Q, group: Sequence[tuple[Q, _Turn]]) -> A:
        self._recent_batch_size = max(len(group), self._recent_batch_size // 2)
        if not group:
            return (await self._ask([question]))[0]
        own: _Turn = asyncio.get_running_loop().create_future()
        try:
            await self._settle([(question, own), *group])
        except BaseException:
            self._waiting.extendleft(entry for entry in reversed(group) if not entry[1].done())
            if own.done():
                own.exception()  # avoids asyncio's "never retrieved" warning
            raise
        return own.result()  # type: ignore[no-any-return]

    async def _wait_for_more(self) -> None:
        """Wait for more requests: longer after large batches, one iteration after a lone request."""
        if len(self._waiting) < self._max_batch_size - 1 and (gather_s := self._gather_s()):
            await asyncio.sleep(gather_s)
        idle_left = max_idle = 1 + min(self._recent_batch_size, _MAX_IDLE_ITERATIONS)
        for _ in range(_MAX_ITERATIONS):
            waiting = len(self._waiting)
            await asyncio.sleep(0)
            if len(self._waiting) > waiting:
                idle_left = max_idle
            else:
                idle_left -= 1
            if not idle_left or len(self._waiting) >= self._max_batch_size - 1:
                return

    def _group(self) -> list[tuple[Q, _Turn]]:
        """Take waiting requests in FIFO order, skipping cancelled ones."""
        group: list[tuple[Q, _Turn]] = []
        while self._waiting and len(group) < self._max_batch_size - 1:
            question, turn = self._waiting.popleft()
            if not turn.done():
                group.append((question, turn))
        return group

    async def _settle(self, group: Sequence[tuple[Q, _Turn]]) -> None:
        """Delivers the result or error to each request of a batch."""
        try:
            answers = await self._ask([question for question, _ in group])
        except Exception as error:
            if len(group) > 1 and self._may_be_of_one_request(error):
                middle = len(group) // 2
                await self._settle(group[:middle])
                await self._settle(group[middle:])
                return
            for _, turn in group:
                if not turn.done():
                    turn.set_exception(error)
        else:
            for (_, turn), answer in zip(group, answers, strict=True):
                if not turn.done():
                    turn.set_result(answer)

    def _hand_over(self) -> None:
        """Make the first waiter the leader, or free the slot if there is none."""
        while self._waiting:
            _, turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(_LEAD)
                return
        self._leaders -= 1
