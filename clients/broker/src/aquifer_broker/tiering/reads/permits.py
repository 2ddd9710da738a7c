"""Fair semaphore for remote reads.

Many cold readers raise the latency of producers on a busy machine, but a fixed limit would starve
the readers of a distant store. The limit therefore follows the event loop's delay
(`aquifer.remote.fetch.max.loop.delay.ms`).
"""

import asyncio
import math
from collections.abc import Callable, Hashable
from typing import Final

from aquifer_core.runtime.limits import WeightedSemaphore

_LINGER_S: Final = 0.02


class Permit:
    """Held while a read is in flight and while its result is consumed.

    A large read is returned in parts, so the permit limits concurrent work only if held until the last part.
    It is released if the reader does not fetch the next part within 20 ms.
    """

    __slots__ = ("_expiry", "_last_used_s", "_permits", "held", "reader")

    def __init__(self, permits: ReadPermits, reader: Hashable) -> None:
        self.reader = reader
        self.held = False
        self._permits = permits
        self._expiry: asyncio.TimerHandle | None = None
        self._last_used_s = 0.0

    async def take(self) -> None:
        """Acquire the permit. A cancelled call holds nothing."""
        await self._permits.acquire(key=self.reader)
        self.held = True

    def renew(self) -> None:
        """Extend the permit after data arrived or was returned to the reader."""
        if not self.held:
            return
        self._last_used_s = asyncio.get_running_loop().time()
        if self._expiry is None:
            self._expire_at(self._last_used_s + self._permits.linger_s)

    def release(self) -> None:
        """Release the permit; idempotent."""
        if self._expiry is not None:
            self._expiry.cancel()
            self._expiry = None
        if self.held:
            self.held = False
            self._permits.release()

    def _expire_at(self, at_s: float) -> None:
        self._expiry = asyncio.get_running_loop().call_at(at_s, self._expire)

    def _expire(self) -> None:
        self._expiry = None
        until_s = self._last_used_s + self._permits.linger_s
        if until_s > asyncio.get_running_loop().time():
            self._expire_at(until_s)
        else:
            self.release()


class ReadPermits(WeightedSemaphore):
    """Permits up to an adaptive limit: round-robin across readers, FIFO within one reader.

    Lowering the limit does not revoke permits.

    Attributes:
        used: Permits held.
        peak_used: Peak number of permits held since `reset_peak`.
    """

    def __init__(
        self,
        limit: Callable[[], float] = lambda: float("inf"),
        *,
        on_used: Callable[[], None] = lambda: None,
        linger_s: float = _LINGER_S,
    ) -> None:
        """`limit` returns the current number of permits, at least 1.

        `on_used` is called for each permit that is acquired.
        """
        super().__init__(math.inf)  # `_fits` applies the adaptive limit
        self.linger_s = linger_s
        self.peak_used = 0
        self._limit = limit
        self._on_used = on_used

    def new_permit(self, reader: Hashable) -> Permit:
        """Create a single-use permit, not yet acquired."""
        return Permit(self, reader)

    def reset_peak(self) -> None:
        self.peak_used = self.used

    def _fits(self, weight: int) -> bool:
        return self.used < self._limit()

    def _take(self, weight: int) -> None:
        super()._take(weight)
        self.peak_used = max(self.peak_used, self.used)
        self._on_used()
