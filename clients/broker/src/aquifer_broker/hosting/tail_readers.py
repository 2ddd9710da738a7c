"""Tells whether consumers read from this broker, so that its tails are followed closely only then."""

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Final

_LINGER_S: Final = 5.0
"""Covers the time between two fetches of a consumer."""


class TailReaders:
    """An async context manager that surrounds each consumer's fetch.

    A *tail* is a coordinated partition's log in memory. The components that fill tails may rest
    while no consumer reads. Entering the context resumes them, and waits until they are up to date.

    Attributes:
        resting: For each resting component, a function that resumes it and waits until it is up to
            date. The dict is used as an ordered set.
    """

    def __init__(self) -> None:
        self.resting: dict[Callable[[], Awaitable[None]], None] = {}
        self._now_s = asyncio.get_running_loop().time
        self._fetches = 0
        self._last_fetch_s = -inf

    @property
    def are_present(self) -> bool:
        """Whether a fetch is in progress, or ended within `_LINGER_S`."""
        return self._fetches > 0 or self._now_s() - self._last_fetch_s < _LINGER_S

    async def __aenter__(self) -> None:
        self._last_fetch_s = self._now_s()
        if self.resting:
            await asyncio.gather(*(resume() for resume in self.resting))
        self._fetches += 1

    async def __aexit__(self, *_: object) -> None:
        self._fetches -= 1
        self._last_fetch_s = self._now_s()
