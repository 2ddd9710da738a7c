"""Shares the event loop between long work and short calls, such as the renewals of leases."""

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import Final

_SLICE_S: Final = 0.01
# An RPC needs dozens of iterations of the loop. With `sleep(0)`, each of them would wait for a whole slice.
_PAUSE_S: Final = 0.001


class TimeSlices:
    """Divides one piece of work into slices of 10 ms. Work that is shorter never pauses."""

    def __init__(self) -> None:
        self._ends_s = time.perf_counter() + _SLICE_S

    async def pause(self) -> None:
        """Lets other tasks run if the slice is used up."""
        if time.perf_counter() > self._ends_s:
            await asyncio.sleep(_PAUSE_S)
            self._ends_s = time.perf_counter() + _SLICE_S

    async def map[T, U](self, function: Callable[[T], U], items: Iterable[T]) -> list[U]:
        """Applies a quick function to each item, with pauses. `items` must not change meanwhile."""
        results = []
        for item in items:
            results.append(function(item))
            if time.perf_counter() > self._ends_s:
                await self.pause()
        return results
