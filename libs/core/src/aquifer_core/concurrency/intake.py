"""Bounds the requests that start in one iteration of the event loop.

Renewing a lease, accepting a connection and finishing a request each take several iterations.
Without a bound, every iteration would serve all of thousands of callers.
"""

import asyncio
import time
from collections import deque
from collections.abc import Hashable
from typing import Final
from weakref import WeakKeyDictionary

_SLICE_S: Final = 0.005
_WOKEN_TOGETHER: Final = 32
_ITERATIONS_BETWEEN_SLICES: Final = 12
"""Work in progress gets this many iterations between two slices, unless they take longer than a
slice. An RPC needs dozens.
"""

type _Queue = deque[asyncio.Future[None]]


_BACKLOGS: Final = WeakKeyDictionary["Intake", asyncio.AbstractEventLoop]()


def has_backlog() -> bool:
    """Returns whether requests wait for their turn on the running loop."""
    return asyncio.get_running_loop() in _BACKLOGS.values()


class Intake:
    """Lets requests start during one time slice in each iteration of the loop; later ones wait.

    A waiting request gets a *turn* when it is woken. Turns go round the senders, so that a sender
    with one request waits for one turn of each other sender, however many requests they have. A
    request that is woken after the slice is used up is *passed over*, and is woken first the next
    time.
    """

    def __init__(self) -> None:
        self._slice_began_s: float | None = None
        self._waiting: dict[Hashable, _Queue] = {}
        self._passed_over: _Queue = deque()
        self._is_waking = False

    @property
    def is_open(self) -> bool:
        """Whether a request may start without `wait`."""
        return not self._is_waking and self.has_time()

    async def wait(self, sender: Hashable) -> None:
        """Returns once the request may start."""
        await self._turn(self._waiting.setdefault(sender, deque()))
        while not self.has_time():
            await self._turn(self._passed_over)

    def has_time(self) -> bool:
        """Returns whether this iteration's slice has time left for a request to go on.

        The first call in an iteration starts the slice.
        """
        if self._slice_began_s is None:
            self._slice_began_s = time.perf_counter()
            asyncio.get_running_loop().call_soon(self._end_slice)
        return time.perf_counter() - self._slice_began_s <= _SLICE_S

    def _end_slice(self) -> None:
        self._slice_began_s = None

    def _turn(self, queue: _Queue) -> asyncio.Future[None]:
        """Adds a request to `queue`, and returns the future that `_wake` completes at its turn."""
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[None] = loop.create_future()
        queue.append(turn)
        if not self._is_waking:
            # A backlog begins. `_wake` reschedules itself from here on, until no request waits.
            self._is_waking = True
            _BACKLOGS[self] = loop  # For `has_backlog`.
            loop.call_soon(self._wake)
        return turn

    def _wake(self) -> None:
        """Wakes up to `_WOKEN_TOGETHER` requests: first those passed over, then one per sender in turn.

        If any request was waiting, it schedules the next waking. Otherwise the backlog has ended.
        """
        # This is decided before the queues are emptied, because a request that is woken now may
        # find the slice used up and queue again.
        self._is_waking = bool(self._passed_over or self._waiting)
        for _ in range(_WOKEN_TOGETHER):
            if self._passed_over:
                turn = self._passed_over.popleft()
            elif self._waiting:
                sender = next(iter(self._waiting))
                queue = self._waiting.pop(sender)
                turn = queue.popleft()
                if queue:
                    # Reinserting moves the sender behind all others.
                    self._waiting[sender] = queue
            else:
                break
            if not turn.done():  # The future is done if its request was cancelled.
                turn.set_result(None)
        if self._is_waking:
            asyncio.get_running_loop().call_soon(self._wake_after_pause, _ITERATIONS_BETWEEN_SLICES)
        else:
            del _BACKLOGS[self]

    def _wake_after_pause(self, iterations: int, until_s: float | None = None) -> None:
        """Waits for `iterations` iterations of the event loop, and then calls `_wake`.

        The pause lets the requests that have started make progress. This method reschedules itself
        once per iteration. It stops early if no request waits, or at the time `until_s`.

        The first call omits `until_s`, and sets it to one slice from now. That call runs after the
        requests that `_wake` has just woken, so their time does not count toward the pause.
        """
        now_s = time.perf_counter()
        until_s = until_s or now_s + _SLICE_S
        if iterations and now_s < until_s and (self._passed_over or self._waiting):
            asyncio.get_running_loop().call_soon(self._wake_after_pause, iterations - 1, until_s)
        else:
            self._wake()
