"""Shares the event loop between long requests and everything else, such as the broker's heartbeats.

A request runs freely for one *slice* of time (`SLICE_S`). A longer request has to be *admitted*,
and then continues in *turns* of one slice each, between which the loop polls its sockets. Only
`MAX_WORKING` admitted requests work at a time, which bounds their memory. A request that waits for
something else, like a long poll, does not count among them.
"""

import asyncio
import functools
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Hashable, Iterable
from typing import Final

from aquifer_core.errors import InvalidRequestError

from aquifer_broker.protocol.client import Client

SLICE_S: Final = 0.02
MAX_WORKING: Final = 3
_LONG_TURN_S: Final = 0.1
_ITEMS_PER_CHECK: Final = 32


class AbandonedRequestError(InvalidRequestError):
    """The client has left, and its request changes nothing."""


class Pacer:
    """Grants the turns of all connections: one per iteration of the loop, in order.

    Admission is round-robin among the senders, so a user with many connections delays another user
    by only one request.

    A `Pace` stands for one request. There are `MAX_WORKING` *places* for admitted requests. A
    request occupies its place while it has a *hold* on it: a queued turn, work in a thread, or a
    call of `keeping_admission`.
    """

    def __init__(self) -> None:
        self._runner: Client | None = None  # The client whose slice is running.
        self._running_since_s = 0.0
        # The waiters for a turn: the request (None if it is not admitted), and the future to set.
        self._turns: deque[tuple[Pace | None, asyncio.Future[None]]] = deque()
        # The waiters for admission, by sender.
        self._unadmitted: dict[Hashable, deque[tuple[Pace, asyncio.Future[None]]]] = {}
        # Each request that occupies a place -> its number of holds.
        self._working: Counter[Pace] = Counter()
        self._thread = asyncio.Lock()
        self._is_scheduled = False  # Whether a call of `_grant` is coming.

    def is_spent(self, client: Client) -> bool:
        """Whether a connection has used up its time slice. Starts the slice if it has none."""
        if self._runner is client:
            return time.perf_counter() - self._running_since_s > SLICE_S
        self.start_slice(client)
        return False

    def start_slice(self, client: Client) -> None:
        """Starts a connection's time slice, unless it is already running in this iteration of the loop."""
        if self._runner is None:
            asyncio.get_running_loop().call_soon(self._end_iteration)
        if self._runner is not client:
            self._runner, self._running_since_s = client, time.perf_counter()

    async def turn(self, pace: Pace, *, admit: bool) -> None:
        """Waits for a turn, and starts a new time slice for the request's connection.

        With `admit`, a request that is not admitted yet first waits for admission.
        """
        granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if admit and not pace.is_admitted:
            self._unadmitted.setdefault(pace.sender, deque()).append((pace, granted))
        else:
            self._enqueue(pace, granted)
        self._schedule()
        await granted
        # Clear the runner, so that the slice is new even if this client ran last.
        self._runner = None
        self.start_slice(pace.client)

    async def in_thread[T](self, pace: Pace, work: Callable[[], T]) -> T:
        """Runs `work` in a thread, while the request keeps its place among the working requests.

        Only one piece of work runs at a time, because each thread competes with the loop for the
        GIL.
        """
        self._working[pace] += 1
        try:
            async with self._thread:
                return await asyncio.to_thread(work)
        finally:
            self._leave(pace)

    async def keeping_admission[T](self, pace: Pace, work: Awaitable[T], max_s: float) -> T:
        """Awaits `work`, and keeps the request's place among the working requests for up to `max_s`.

        The place stays occupied even while the request waits for something else.
        """
        self._working[pace] += 1
        leave = functools.cache(lambda: self._leave(pace))  # The cache makes it run only once.
        timer = asyncio.get_running_loop().call_later(max_s, leave)
        try:
            return await work
        finally:
            timer.cancel()
            leave()

    def _leave(self, pace: Pace) -> None:
        """Drops one of a request's holds on its place among the working requests."""
        self._working[pace] -= 1
        if not self._working[pace]:
            del self._working[pace]
        self._schedule()

    def _end_iteration(self) -> None:
        self._runner = None

    def _enqueue(self, pace: Pace, granted: asyncio.Future[None]) -> None:
        self._turns.append((pace if pace.is_admitted else None, granted))
        if pace.is_admitted:
            self._working[pace] += 1

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._grant)

    def _grant(self) -> None:
        """Admits waiting requests while places are free, and then grants the first queued turn."""
        while self._unadmitted and len(self._working) < MAX_WORKING:
            sender = next(iter(self._unadmitted))
            queue = self._unadmitted.pop(sender)
            pace, granted = queue.popleft()
            if queue:
                # Inserting the sender again puts it behind all other senders.
                self._unadmitted[sender] = queue
            pace.is_admitted = True
            self._enqueue(pace, granted)
        if not self._turns:
            self._is_scheduled = False
            return
        admitted, granted = self._turns.popleft()
        if admitted is not None:
            # Drop the hold of the queued turn. The request takes another if it queues again.
            self._leave(admitted)
        if not granted.done():
            granted.set_result(None)
        asyncio.get_running_loop().call_soon(self._after_turn, time.thread_time())

    def _after_turn(self, granted_s: float) -> None:
        """Grants the next turn. `granted_s` is the thread's CPU time when the last turn was granted.

        A turn normally leaves other work one iteration of the loop. After a long turn, that is too
        little for the other work to catch up, so the next turn is delayed by half of its duration.
        """
        used_s = time.thread_time() - granted_s
        if used_s > _LONG_TURN_S:
            asyncio.get_running_loop().call_later(used_s / 2, self._grant)
        else:
            self._grant()


class Pace:
    """One request's share of the loop. Its methods raise `AbandonedRequestError` only if `is_read_only`."""

    __slots__ = ("_pacer", "client", "is_admitted", "is_read_only")

    def __init__(self, pacer: Pacer, client: Client) -> None:
        self._pacer = pacer
        self.client = client
        self.is_admitted = False
        self.is_read_only = False

    @staticmethod
    def alone() -> Pace:
        """Returns a pace with a pacer of its own, for a request that did not come through a listener."""
        return Pace(Pacer(), Client(host="", port=0, listener=""))

    @property
    def sender(self) -> Hashable:
        """The user and host, whose connections share one place in the queue."""
        return self.client.principal, self.client.host

    async def turn(self) -> None:
        """Waits for a turn as a long request."""
        await self._pacer.turn(self, admit=True)
        if self.is_read_only and self.client.gone:
            raise AbandonedRequestError("the client has left")

    async def pause(self) -> None:
        """Lets others run if the slice is used up. Call it in a loop whose length the client chooses."""
        if self._pacer.is_spent(self.client):
            await self.turn()

    async def map[T, U](self, function: Callable[[T], U], items: Iterable[T]) -> list[U]:
        """Applies a quick function to each item, with pauses. `items` must not change meanwhile."""
        results: list[U] = []
        for item in items:
            results.append(function(item))
            if not len(results) % _ITEMS_PER_CHECK:
                await self.pause()
        return results

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        """Runs long work that cannot pause in a thread, once the request is admitted.

        The work must read nothing that the event loop changes. The request waits for a turn before
        it continues on the loop.
        """
        if not self.is_admitted:
            await self.turn()
        result = await self._pacer.in_thread(self, work)
        await self.turn()
        return result
