"""Hedged requests: a request whose response is late is sent again, and the first result is used."""

import asyncio
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Final

from aquifer_core.errors import RemoteStorageUnavailableError
from opentelemetry import trace

from aquifer_storage.domain.store_speed import Samples

MIN_DELAY_S: Final = 0.05
_MAX_TOKENS: Final = 10.0


class ResponseTimer:
    """Context manager around the blocking wait for response headers."""

    def __init__(self) -> None:
        self._sent_s: float | None = None
        self.latency_s: float | None = None

    def __enter__(self) -> None:
        self._sent_s = time.monotonic()

    def __exit__(self, *_exc: object) -> None:
        self.latency_s = self.waited_s

    @property
    def waited_s(self) -> float:
        """Time since the request was sent; 0 while it is queued."""
        return 0.0 if self._sent_s is None else time.monotonic() - self._sent_s


class Hedger:
    """Hedges after twice the median latency or the 95th percentile, whichever is later.

    A *hedge* is the second attempt of a late request. Each request earns `ratio` of a token and a
    hedge costs one, so a store that slows down as a whole receives little extra load. The attempt
    whose result is not used is the *loser*.
    """

    _EVENT = "hedged GET"

    def __init__(self, latency_s: Samples, ratio: float, *, tokens: float = 0.0) -> None:
        self._latency_s = latency_s
        self._ratio = ratio
        self._tokens = tokens
        self._losers: set[asyncio.Task[object]] = set()

    async def run[T](
        self,
        request: Callable[[ResponseTimer], Coroutine[None, None, T]],
        discard: Callable[[T], None] = lambda _: None,
        may_hedge: Callable[[], bool] = lambda: True,
    ) -> T:
        """Runs an idempotent request, hedges it if it is late, and returns the first outcome.

        There is one exception. If one attempt fails because the store is unavailable while the
        other attempt remains, the other attempt's outcome is used.

        Args:
            request: Makes one attempt, and times its wait for the response with the given timer.
            discard: Releases the result of a loser.
            may_hedge: Is polled once the request is late. The hedge is sent only after it returns
                True.
        """
        self._tokens = min(self._tokens + self._ratio, _MAX_TOKENS)
        timer = ResponseTimer()
        if self._tokens < 1:
            return await self._timed(request, timer)
        attempts = [asyncio.create_task(self._timed(request, timer))]
        try:
            # The tokens are checked again, because other requests may spend them during the wait.
            if await self._is_late(attempts[0], timer, may_hedge) and self._tokens >= 1:
                self._tokens -= 1
                trace.get_current_span().add_event(self._EVENT)
                attempts.append(asyncio.create_task(self._timed(request, ResponseTimer())))
            while True:
                finished = next((task for task in attempts if task.done()), None)
                if finished is None:
                    await asyncio.wait(attempts, return_when=asyncio.FIRST_COMPLETED)
                    continue
                attempts.remove(finished)
                if attempts and isinstance(finished.exception(), RemoteStorageUnavailableError):
                    continue  # The other attempt may still succeed.
                return finished.result()
        finally:
            # The losers are not awaited, because a cancelled read keeps its thread until the
            # response or its timeout.
            for task in attempts:
                task.cancel()
                self._losers.add(task)
                task.add_done_callback(partial(self._drop, discard))

    async def close(self) -> None:
        """Wait for cancelled requests to release their connections."""
        if self._losers:
            await asyncio.wait(self._losers)

    async def _timed[T](
        self, request: Callable[[ResponseTimer], Coroutine[None, None, T]], timer: ResponseTimer
    ) -> T:
        result = await request(timer)
        if timer.latency_s is not None:
            self._latency_s.add(timer.latency_s)
        return result

    def _delay_s(self) -> float:
        quantile = self._latency_s.quantile
        return max(MIN_DELAY_S, 2 * quantile(0.5), quantile(0.95))

    async def _is_late[T](
        self, task: asyncio.Task[T], timer: ResponseTimer, may_hedge: Callable[[], bool]
    ) -> bool:
        """Waits for the moment to hedge a request, and returns whether that moment came.

        Returns True once the request has waited for the hedging delay and `may_hedge` agrees. A
        refusing `may_hedge` is polled after each quarter of the delay. Returns False if the
        request ends first, or if its response headers arrive first, which sets `timer.latency_s`.
        """
        delay_s = self._delay_s()
        while not task.done() and timer.latency_s is None:
            left_s = delay_s - timer.waited_s
            if left_s <= 0 and may_hedge():
                return True
            await asyncio.wait([task], timeout=left_s if left_s > 0 else delay_s / 4)
        return False

    def _drop[T](self, discard: Callable[[T], None], task: asyncio.Task[T]) -> None:
        self._losers.discard(task)
        if not task.cancelled() and task.exception() is None:
            discard(task.result())
