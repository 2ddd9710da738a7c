"""Rate and concurrency limits: a token bucket and a weighted semaphore."""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager
from typing import Final

__all__ = ["LOW_PRIORITY", "TokenBucket", "WeightedSemaphore"]

LOW_PRIORITY: Final[Hashable] = object()
"""Key of the semaphore queue that is served only when all other queues are empty."""


class TokenBucket:
    """Refills at `rate` tokens per second (None: unlimited) up to `burst_s` seconds' worth.

    The bucket starts full and may go into debt: a request above the burst size is admitted
    and delays later requests.
    """

    def __init__(
        self,
        rate: float | None,
        *,
        burst_s: float = 1.0,
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self.rate = rate
        self._burst_s = burst_s
        self._now_s = now_s
        self._tokens = (rate or 0) * burst_s
        self._refilled_s = now_s()

    def delay_s(self) -> float:
        """Return the time until a token is available; 0 if the bucket is not empty."""
        self._refill()
        return 0.0 if self.rate is None or self._tokens > 0 else (1 - self._tokens) / self.rate

    def take(self, tokens: float) -> None:
        """Remove tokens without waiting; a negative amount is a refund."""
        self._refill()
        self._tokens -= tokens

    def set_rate(self, rate: float | None) -> None:
        """Change the rate, keeping the current balance."""
        self._refill()
        self.rate = rate

    def _refill(self) -> None:
        """Add the tokens earned since the last refill, up to the burst size."""
        now_s = self._now_s()
        if self.rate is None:
            self._tokens = 0.0
        else:
            earned = (now_s - self._refilled_s) * self.rate
            self._tokens = min(self._tokens + earned, self.rate * self._burst_s)
        self._refilled_s = now_s


class WeightedSemaphore:
    """Fair semaphore whose permits have a weight, such as a size in bytes.

    Waiters with the same `key` are served in arrival order, and different keys round-robin.
    A weight above the capacity is admitted when nothing else is held. Not thread-safe.
    """

    def __init__(self, capacity: float) -> None:
        self.capacity = capacity
        self.used = 0
        # Key -> its waiting requests, each a weight and the callback that grants it. The first key
        # is served next, except that `LOW_PRIORITY` is always served last.
        self._queues: dict[Hashable, deque[tuple[int, Callable[[], None]]]] = {}

    @property
    def waiting(self) -> int:
        """Number of queued requests."""
        return sum(map(len, self._queues.values()))

    def try_acquire(self, weight: int = 1, key: Hashable = None) -> bool:
        """Acquire only if that needs no waiting."""
        queues = self._queues
        # A request must wait behind any queued request. The exception is an ordinary request when
        # only low-priority requests are queued.
        is_behind = queues and (key is LOW_PRIORITY or self._next_key() is not LOW_PRIORITY)
        if is_behind or not self._fits(weight):
            return False
        self._take(weight)
        return True

    def request(self, weight: int, granted: Callable[[], None], key: Hashable = None) -> bool:
        """Acquire and return True, or return False and call `granted` once acquired."""
        if self.try_acquire(weight, key):
            return True
        self._queues.setdefault(key, deque()).append((weight, granted))
        return False

    def cancel(self, granted: Callable[[], None], key: Hashable = None) -> bool:
        """Withdraw a `request`; return False if it is no longer queued."""
        for entry in self._queues.get(key, ()):
            if entry[1] == granted:
                self._queues[key].remove(entry)
                if not self._queues[key]:
                    del self._queues[key]
                self.wake()
                return True
        return False

    async def acquire(self, weight: int = 1, key: Hashable = None) -> None:
        """Wait for a permit. A cancelled call holds nothing."""
        if self.try_acquire(weight, key):
            return
        granted = asyncio.Event()
        self._queues.setdefault(key, deque()).append((weight, granted.set))
        try:
            await granted.wait()
        except BaseException:
            # A request that has left the queue was granted, so its permit must be returned.
            if not self.cancel(granted.set, key):
                self.release(weight)
            raise

    @asynccontextmanager
    async def hold(self, weight: int = 1, key: Hashable = None) -> AsyncIterator[None]:
        """Hold a permit for the duration of the block."""
        await self.acquire(weight, key)
        try:
            yield
        finally:
            self.release(weight)

    def release(self, weight: int = 1) -> None:
        """Return a permit."""
        self.used -= weight
        self.wake()

    def resize(self, capacity: float) -> None:
        """Change the capacity. Permits already held are not revoked."""
        self.capacity = capacity
        self.wake()

    def wake(self) -> None:
        """Grant queued requests while they fit."""
        while self._queues:
            key = self._next_key()
            next_weight, _ = self._queues[key][0]
            if not self._fits(next_weight):
                return
            queue = self._queues.pop(key)
            weight, granted = queue.popleft()
            if queue:
                # Reinserting moves the key behind all others.
                self._queues[key] = queue
            self._take(weight)
            granted()

    def _next_key(self) -> Hashable:
        return next((key for key in self._queues if key is not LOW_PRIORITY), LOW_PRIORITY)

    def _fits(self, weight: int) -> bool:
        return self.used == 0 or self.used + weight <= self.capacity

    def _take(self, weight: int) -> None:
        self.used += weight
