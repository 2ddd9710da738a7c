"""The validation work of one Produce request: its budget, and its turns on the event loop and the threads."""

import asyncio
import time
from collections.abc import Callable, Hashable
from typing import ClassVar, Final
from weakref import WeakValueDictionary

from aquifer_core.bounds.records import DECOMPRESSED_REQUEST, VALIDATION_TIME
from aquifer_core.errors import InvalidRequestError

from aquifer_broker.log.append.lanes import Lane, LaneMeter, check_limit

_TURN_S: Final = 0.01

_shares: Final[WeakValueDictionary[Hashable, asyncio.Semaphore]] = WeakValueDictionary()
"""Limits a client's threads in a lane. An entry is keyed by event loop, lane and client, and lasts
while the client has work there.
"""


class RequestBudgetError(InvalidRequestError):
    """A batch was not validated, because earlier ones used up the request's budget
    (REQUEST_TIMED_OUT, which every client retries).
    """

    kafka_error_code: ClassVar[int] = 7


class RequestWork:
    """Runs the validations of one request, which must come one at a time.

    The request has a *budget* of CPU time and of decompressed bytes, to which each validation is
    charged.
    """

    __slots__ = ("_client", "_cpu_s", "_decompressed_bytes", "_turn_ends_s")

    def __init__(self, client: Hashable = None) -> None:
        """`client` identifies the sender. All requests of one sender share its limit of threads in each lane."""
        self._client = client
        self._cpu_s = 0.0
        self._decompressed_bytes = 0
        self._turn_ends_s = time.perf_counter() + _TURN_S

    def has_had_its_turn(self) -> bool:
        """Whether the request has used up its time on the event loop, and should call `let_others_run`."""
        return time.perf_counter() > self._turn_ends_s

    async def let_others_run(self) -> None:
        """Yields to the event loop, and starts a new turn."""
        await asyncio.sleep(0)
        self._turn_ends_s = time.perf_counter() + _TURN_S

    def check_budget(self) -> None:
        """Raises `RequestBudgetError` once the budget is used up.

        The first batch always passes, so retries make progress.
        """
        # For speed, both limits are tested here. `check_limit` repeats a test and raises the error.
        if (
            self._decompressed_bytes > DECOMPRESSED_REQUEST.most
            or self._cpu_s * 1000 > VALIDATION_TIME.most
        ):
            check_limit(DECOMPRESSED_REQUEST, self._decompressed_bytes, RequestBudgetError)
            check_limit(VALIDATION_TIME, int(self._cpu_s * 1000), RequestBudgetError)

    def run_inline[T](self, lane: Lane, work: Callable[..., T], *args: object) -> T:
        """Calls `work(meter, *args)` at once, and charges it to the request even if it fails."""
        # This uses elapsed time, because reading the thread's CPU clock needs a system call.
        return self._charged(time.perf_counter, lane, work, args)

    async def run_in_thread[T](self, lane: Lane, work: Callable[..., T], *args: object) -> T:
        """Calls `work(meter, *args)` on one of the lane's threads, and charges it to the request.

        A client may occupy or wait for only `threads_per_client` threads, so clients take turns.
        """
        loop = asyncio.get_running_loop()
        # All requests of a client share one semaphore for a lane. The first request creates it.
        new_semaphore = asyncio.Semaphore(lane.threads_per_client)
        async with _shares.setdefault((loop, lane, self._client), new_semaphore):
            return await loop.run_in_executor(
                lane.threads, self._charged, time.thread_time, lane, work, args
            )

    def _charged[T](
        self,
        clock: Callable[[], float],
        lane: Lane,
        work: Callable[..., T],
        args: tuple[object, ...],
    ) -> T:
        """Calls `work` with a new meter, and charges its time and decompressed bytes to the request."""
        meter, started_s = LaneMeter(lane), clock()
        try:
            return work(meter, *args)
        finally:
            self._cpu_s += clock() - started_s
            self._decompressed_bytes += meter.decompressed_bytes
