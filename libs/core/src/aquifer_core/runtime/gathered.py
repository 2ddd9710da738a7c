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
    """Runs batches in the callers' tasks: one caller *leads* each batch and the others wait.

    A request is a *question*, and its result an *answer*. A waiting request has a future, its
    *turn*, which resolves to its answer, or to `_LEAD` if the caller is to lead the next batch. A
    *group* is the waiting requests that a leader sends along with its own.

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
            is_of_one: tells whether a single request may have caused an error. If so, the batch is
                bisected to find that request. By default every error fails the whole batch.
            slot: acquires a permit of a concurrency limit that is shared with other work, and that
                replaces `most_at_once`. A batch accepts more requests while it waits for the
                permit, and `ask` runs while the permit is held.
            gather_s: returns how long a batch that is not full waits for more requests.
        """
        self._ask = ask
        self._max_calls = most_at_once
        self._max_batch_size = most_together
        self._may_be_of_one_request = is_of_one
        self._slot = slot
        self._gather_s = gather_s
        self._leaders = 0  # The number of callers that are leading a batch.
        # The size of recent groups. It halves with each batch, unless that batch's group is larger.
        self._recent_batch_size = 0
        self._waiting: deque[tuple[Q, _Turn]] = deque()

    async def answer(self, question: Q) -> A:
        """Submit a request and return its result, or raise its error.

        The caller leads a batch if there is room for another leader. Otherwise it waits until a
        leader has answered the request, or has made this caller the next leader.
        """
        if self._leaders < self._max_calls:
            self._leaders += 1
        else:
            answer_or_lead: Any = await self._turn(question)
            if answer_or_lead is not _LEAD:
                return answer_or_lead  # type: ignore[no-any-return]
        if self._slot is not None:
            return await self._lead_in_slot(question, self._slot)
        try:
            await self._wait_for_more()
            return await self._send(question, self._group())
        finally:
            self._hand_over()

    async def _turn(self, question: Q) -> Any:
        """Queues a request, and returns its answer, or `_LEAD` if the caller is to lead next."""
        turn: _Turn = asyncio.get_running_loop().create_future()
        self._waiting.append((question, turn))
        try:
            return await turn
        except asyncio.CancelledError:
            # A caller that was made leader just before its cancellation must hand the leadership
            # over. A turn that was still pending is cancelled too, and the queue skips it later.
            has_result = not turn.cancelled() and turn.exception() is None
            if has_result and turn.result() is _LEAD:
                self._hand_over()
            raise

    async def _lead_in_slot(
        self, question: Q, slot: Callable[[], AbstractAsyncContextManager[object]]
    ) -> A:
        """Leads a batch whose call needs a slot of the shared limit, and returns the leader's answer.

        Leadership is handed over as soon as the slot is acquired, so that the next batch can gather
        during the call.
        """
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
                # If this caller is cancelled, `_send` returns its group to the queue. With no
                # leader left, those requests would wait forever. So this caller briefly becomes a
                # leader again, in order to hand the leadership to the first of them.
                if not self._leaders:
                    self._leaders += 1
                    self._hand_over()

    async def _send(self, question: Q, group: Sequence[tuple[Q, _Turn]]) -> A:
        """Sends the leader's question with its group, answers the group, and returns the leader's answer.

        If the leader is cancelled, the group's unanswered requests return to the front of the
        queue.
        """
        self._recent_batch_size = max(len(group), self._recent_batch_size // 2)
        if not group:
            return (await self._ask([question]))[0]
        own: _Turn = asyncio.get_running_loop().create_future()
        try:
            await self._settle([(question, own), *group])
        except BaseException:
            unanswered = [(asked, turn) for asked, turn in group if not turn.done()]
            self._waiting.extendleft(reversed(unanswered))
            if own.done():
                own.exception()  # avoids asyncio's "never retrieved" warning
            raise
        return own.result()  # type: ignore[no-any-return]

    async def _wait_for_more(self) -> None:
        """Yields to the event loop until the batch is full, or requests have stopped arriving.

        It first sleeps for `gather_s`, unless the batch is full. It then waits for `max_idle`
        iterations of the event loop without a new request. That is one iteration after a lone
        request, and more after large batches.
        """
        full_group_size = self._max_batch_size - 1  # The leader's own request takes one place.
        if len(self._waiting) < full_group_size:
            gather_s = self._gather_s()
            if gather_s:
                await asyncio.sleep(gather_s)
        idle_left = max_idle = 1 + min(self._recent_batch_size, _MAX_IDLE_ITERATIONS)
        for _ in range(_MAX_ITERATIONS):
            waiting = len(self._waiting)
            await asyncio.sleep(0)
            if len(self._waiting) > waiting:
                idle_left = max_idle
            else:
                idle_left -= 1
            if not idle_left or len(self._waiting) >= full_group_size:
                return

    def _group(self) -> list[tuple[Q, _Turn]]:
        """Removes and returns the oldest waiting requests that fit a batch beside the leader's own.

        Cancelled requests are dropped.
        """
        group: list[tuple[Q, _Turn]] = []
        while self._waiting and len(group) < self._max_batch_size - 1:
            question, turn = self._waiting.popleft()
            if not turn.done():
                group.append((question, turn))
        return group

    async def _settle(self, group: Sequence[tuple[Q, _Turn]]) -> None:
        """Makes the call for a batch, and delivers the result or error to each request.

        If one request may have caused the error, each half of the batch is retried separately.
        """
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
        """Make the first waiter the leader, or give up the leader's place if there is none."""
        while self._waiting:
            _, turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(_LEAD)
                return
        self._leaders -= 1
