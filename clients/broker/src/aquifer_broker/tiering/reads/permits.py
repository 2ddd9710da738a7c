"""Fair semaphore for remote reads."""

import asyncio
import math
from collections.abc import Callable, Hashable
from typing import Final

from aquifer_core.limits import WeightedSemaphore

__all__ = ["Permit", "ReadPermits"]

_LINGER_S: Final = 0.02


class Permit:
    """What a read has while it is under way and while its reader takes what it brought.

    Who reads a large piece and hands it out in parts keeps readers from working all at once only if the place is held until the last part
    is out. A reader that does not come for the next part for 20 ms has other things to do, and somebody else gets the place.
    """

    __slots__ = ("_expiry", "_last_taken_s", "_places", "held", "reader")

    def __init__(self, places: "ReadPermits", reader: Hashable) -> None:
        self.reader = reader
        self.held = False
        self._places = places
        self._expiry: asyncio.TimerHandle | None = None
        self._last_taken_s = 0.0

    async def take(self) -> None:
        """Waits for the turn of the reader. Cancelled, it leaves nothing behind."""
        await self._places.acquire(key=self.reader)
        self.held = True

    def taken_from(self) -> None:
        """Some of what was read was just handed out, or has just come: the place is held a little longer."""
        if not self.held:
            return
        self._last_taken_s = asyncio.get_running_loop().time()
        if self._expiry is None:
            self._expire_at(self._last_taken_s + self._places.linger_s)

    def give_back(self) -> None:
        """Ends holding the place; idempotent."""
        if self._expiry is not None:
            self._expiry.cancel()
            self._expiry = None
        if self.held:
            self.held = False
            self._places.release()

    def _expire_at(self, at_s: float) -> None:
        self._expiry = asyncio.get_running_loop().call_at(at_s, self._expire)

    def _expire(self) -> None:
        self._expiry = None
        until_s = self._last_taken_s + self._places.linger_s
        if until_s > asyncio.get_running_loop().time():
            self._expire_at(until_s)
        else:
            self.give_back()


class ReadPermits(WeightedSemaphore):
    """As many places as the limit says now; waiting readers take turns, reads of one reader come in order of asking.

    A limit that was lowered takes no place away.

    Attributes:
        used: Places that are held.
        most_used: The most that were held since `reset_most_used`.
    """

    def __init__(
        self,
        limit: Callable[[], float] = lambda: float("inf"),
        *,
        on_used: Callable[[], None] = lambda: None,
        linger_s: float = _LINGER_S,
    ) -> None:
        """Prepares.

        Args:
            limit: Places there are now, at least 1.
            on_used: Called whenever a place is taken.
            linger_s: How long a place is held for a reader that does not come.
        """
        super().__init__(math.inf)  # `_fits` applies the adaptive limit
        self.linger_s = linger_s
        self.most_used = 0
        self._limit = limit
        self._on_used = on_used

    def place(self, reader: Hashable) -> Permit:
        """A place to be taken, once."""
        return Permit(self, reader)

    def reset_most_used(self) -> None:
        """Begins to look anew for the most."""
        self.most_used = self.used

    def _fits(self, weight: int) -> bool:
        return self.used < self._limit()

    def _take(self, weight: int) -> None:
        super()._take(weight)
        self.most_used = max(self.most_used, self.used)
        self._on_used()
