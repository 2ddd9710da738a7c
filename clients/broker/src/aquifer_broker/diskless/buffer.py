"""Decides whose batches enter a WAL writer when its memory is full, or the store is at its limit.

The *store's limit* is how many bytes may be on their way to the store at once.

Connections get equal shares in bytes, by fair queueing. Each has a *position*: the bytes that it
has been given. The queue is ordered by the position that a request would reach. The *common
position* advances with what the store finishes, and a connection that is behind it has used less
than its share. Such a connection may exceed the store's limit with *extra* bytes, so a small
producer passes the large ones.
"""

import asyncio
from bisect import insort
from collections import deque
from collections.abc import Hashable
from dataclasses import dataclass, field
from math import inf
from operator import attrgetter
from typing import Final, NamedTuple

from aquifer_core.errors import UnavailableError
from cachetools import TTLCache

from aquifer_broker.diskless.store_pace import StorePace

_CREDIT_BYTES: Final = 256 << 10
"""How much of its share a connection can save up."""
_WINDOW_REQUESTS: Final = 5
_PIPELINED_S: Final = 0.1
_UPLOAD_SHARE: Final = 1 / 3
"""The part of a request's time-out that is kept for its upload and commit."""
_CONNECTIONS: Final = 10_000
_CONNECTION_MEMORY_S: Final = 150.0
_RECENT_S: Final = 5.0
_FULL: Final = (
    "the WAL buffer is full, because the object store or the commits are slower than the producers"
)


class Room(NamedTuple):
    """The space that some batches take in the buffer until they are stored.

    Attributes:
        size_bytes: The batches themselves.
        entry_bytes: The memory of their bookkeeping.
        extra_bytes: The part of `size_bytes` that was admitted beyond the store's limit.
    """

    size_bytes: int
    entry_bytes: int
    extra_bytes: int = 0


@dataclass(slots=True)
class _Account:
    """The state of a connection that has had to queue.

    Attributes:
        is_owed: Its last request was refused, so the next keeps about that place in the queue.
        served_s: When its last request stopped waiting.
        deadlines_s: The deadlines of its last requests that followed each other without a pause.
    """

    position: float = -inf
    is_owed: bool = False
    served_s: float = -inf
    deadlines_s: deque[float] = field(default_factory=lambda: deque(maxlen=_WINDOW_REQUESTS))

    def latest_s(self, deadline_s: float, now_s: float) -> float:
        """Notes a request's deadline, and returns the time at which the request must stop waiting.

        The broker counts `deadline_s` from when it read the request. A producer that pipelines may
        have sent the request much earlier, together with up to `_WINDOW_REQUESTS` earlier ones, and
        its time-out has run since then. So the earliest deadline among those requests applies. A
        share of the time-out is also kept back for the upload and the commit.
        """
        # A request that comes after a pause was not pipelined behind the earlier ones.
        if now_s - self.served_s > _PIPELINED_S:
            self.deadlines_s.clear()
        if deadline_s not in self.deadlines_s:
            self.deadlines_s.append(deadline_s)
        return min(self.deadlines_s) - _UPLOAD_SHARE * (deadline_s - now_s)

    def refuse(self, size_bytes: int) -> None:
        """Takes a refused request's bytes back from the position.

        The requests right behind it get a deadline in the past, so that they fail too and do not
        overtake it.
        """
        self.position, self.is_owed = self.position - size_bytes, True
        self.deadlines_s.append(-inf)


@dataclass(slots=True, eq=False)
class _Waiter:
    position: float
    room: Room
    granted: asyncio.Future[Room | str]


class WalBuffer:
    """The memory of one WAL writer, and its bytes on their way to the store. Times are the event loop's.

    Attributes:
        used: The bytes of `capacity` that are taken.
        limited_s: When the store's limit was last reached.
    """

    def __init__(self, capacity: int, pace: StorePace) -> None:
        self.capacity = capacity
        self.used = 0
        self.limited_s = -inf
        self._pace = pace
        self._loop = asyncio.get_running_loop()
        # The admitted bytes that are not in the store yet, and how many of them are extra bytes.
        self._unstored_bytes = self._extra_bytes = 0
        self._common_position = 0.0
        self._queue: list[_Waiter] = []
        self._accounts: TTLCache[Hashable, _Account] = TTLCache(
            _CONNECTIONS, _CONNECTION_MEMORY_S, self._loop.time
        )
        # The longest recent wait for the store's limit, and when that wait ended.
        self._longest_wait_s, self._longest_ended_s = 0.0, -inf

    @property
    def waiting(self) -> int:
        """The number of queued requests."""
        return len(self._queue)

    @property
    def store_wait_s(self) -> float:
        """About the longest wait for the store's limit that has ended in the last five seconds."""
        is_recent = self._loop.time() - self._longest_ended_s < _RECENT_S
        return self._longest_wait_s if is_recent else 0.0

    @property
    def is_contended(self) -> bool:
        """Whether new batches compete for their place."""
        return bool(self._queue) or self._unstored_bytes >= self._pace.limit_bytes

    def try_acquire(self, room: Room) -> bool:
        """Takes room only if nobody competes for it."""
        if self.is_contended or not self._fits(room):
            return False
        self._take(room)
        return True

    async def acquire(
        self, room: Room, connection: Hashable, deadline_s: float, *, is_awaited: bool
    ) -> Room:
        """Waits for a connection's turn, takes `room`, and returns it with any `extra_bytes` set.

        If the call is cancelled, any room that it was granted is given back.

        Args:
            is_awaited: The producer expects a response, and gives up at the request's time-out. The
                wait then ends before `deadline_s`, to leave time for the upload and the commit.

        Raises:
            UnavailableError: The time is over, or `refuse_all` was called.
        """
        began_s = self._loop.time()
        account = self._accounts[connection] = self._accounts.get(connection) or _Account()
        latest_s = account.latest_s(deadline_s, began_s) if is_awaited else deadline_s
        if latest_s <= began_s:
            account.served_s = began_s
            raise UnavailableError(_FULL)
        # An idle connection must not save up an unlimited share, so its position is raised to at
        # most `credit_bytes` behind the common one. After a refusal (`is_owed`), the credit covers
        # the whole request, so that the retry keeps about its place in the queue.
        credit_bytes = max(_CREDIT_BYTES, room.size_bytes if account.is_owed else 0)
        account.position = max(account.position, self._common_position - credit_bytes)
        account.position += room.size_bytes
        account.is_owed = False
        waiter = _Waiter(account.position, room, self._loop.create_future())
        insort(self._queue, waiter, key=attrgetter("position"))
        timer = self._loop.call_at(latest_s, self._refuse, waiter, _FULL)
        try:
            self._grant()
            outcome = await waiter.granted
        except asyncio.CancelledError:
            if waiter.granted.cancelled():
                self._refuse(waiter, "")  # Only takes the waiter out of the queue.
            elif isinstance(taken := waiter.granted.result(), Room):
                self.give_back(taken)  # The room was granted just before the cancellation.
            raise
        finally:
            timer.cancel()
            account.served_s = self._loop.time()
        self._note_wait(began_s, account.served_s)
        if isinstance(outcome, str):  # The cause of a refusal.
            account.refuse(room.size_bytes)
            raise UnavailableError(outcome)
        return outcome

    def refuse_all(self, cause: str) -> None:
        """Ends every wait."""
        waiters, self._queue = self._queue, []
        for waiter in waiters:
            if not waiter.granted.done():
                waiter.granted.set_result(cause)

    def give_back(self, room: Room) -> None:
        """Returns room that was not used."""
        self.used -= room.size_bytes + room.entry_bytes
        self.end_upload(room.size_bytes, room.extra_bytes)

    def end_upload(self, size_bytes: int, extra_bytes: int) -> None:
        """Notes that bytes no longer wait for the store, and admits waiters in their place.

        The bytes stay in memory until `release`.
        """
        self._unstored_bytes -= size_bytes
        self._extra_bytes -= extra_bytes
        # The common position advances by one connection's share of the bytes, but not past the
        # first waiter, who would then seem to have used less than its share.
        first_waiter_position = self._queue[0].position if self._queue else inf
        advanced = self._common_position + size_bytes / (len(self._queue) + 1)
        self._common_position = max(self._common_position, min(advanced, first_waiter_position))
        self._grant()

    def release(self, size_bytes: int) -> None:
        """Returns memory."""
        self.used -= size_bytes
        if self._queue:
            self._grant()

    def _grant(self) -> None:
        """Admits waiters from the head of the queue, until one does not fit the memory or the store's limit.

        At the store's limit, a waiter that has used less than its share is still admitted, with
        extra bytes. The extra bytes of all waiters together have a limit of the same size.
        """
        while self._queue:
            waiter, limit_bytes = self._queue[0], self._pace.limit_bytes
            if waiter.granted.cancelled():
                del self._queue[0]
                continue
            if not self._fits(room := waiter.room):
                return
            if self._unstored_bytes < limit_bytes:
                # The common position catches up with where the admitted request starts.
                self._common_position = max(
                    self._common_position, waiter.position - room.size_bytes
                )
            elif waiter.position < self._common_position and self._extra_bytes < limit_bytes:
                room = room._replace(extra_bytes=room.size_bytes)
            else:
                self.limited_s = self._loop.time()
                return
            del self._queue[0]
            self._take(room)
            waiter.granted.set_result(room)

    def _refuse(self, waiter: _Waiter, cause: str) -> None:
        if waiter in self._queue:
            self._queue.remove(waiter)
            if not waiter.granted.done():
                waiter.granted.set_result(cause)
            self._grant()

    def _note_wait(self, began_s: float, now_s: float) -> None:
        if self.limited_s >= began_s and now_s - began_s >= self.store_wait_s / 2:
            self._longest_wait_s, self._longest_ended_s = now_s - began_s, now_s

    def _fits(self, room: Room) -> bool:
        return not self.used or self.used + room.size_bytes + room.entry_bytes <= self.capacity

    def _take(self, room: Room) -> None:
        self.used += room.size_bytes + room.entry_bytes
        self._unstored_bytes += room.size_bytes
        self._extra_bytes += room.extra_bytes
