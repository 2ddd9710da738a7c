"""Adjustable limits per kind of work, so that none starves another."""

import asyncio
import math
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from aquifer_core.runtime.limits import TokenBucket, WeightedSemaphore


class Work(StrEnum):
    """Purpose of an object store request."""

    COPY = "copy"
    FETCH = "fetch"
    VERIFY = "verify"
    DELETE = "delete"


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkLimit:
    """Limit of one kind of work in one process.

    Attributes:
        bytes_per_s: bytes of objects sent and received; none: no limit. Allows a burst of one
            second.
        concurrency: requests to the store in progress at once; none: no limit.
    """

    bytes_per_s: int | None = None
    concurrency: int | None = None


UNLIMITED: Final = WorkLimit()


class WorkLimits:
    """The limits of a process, one for each kind of work."""

    def __init__(self) -> None:
        self._gates = {work: WorkGate() for work in Work}

    def of(self, work: Work) -> WorkGate:
        """Return the gate of a kind of work."""
        return self._gates[work]

    def apply(self, limits: Mapping[Work, WorkLimit]) -> None:
        """Apply new limits, including to waiting requests; omitted kinds are unlimited."""
        for work, gate in self._gates.items():
            gate.change(limits.get(work, UNLIMITED))


class WorkGate:
    """Limits the concurrency and byte rate of one kind of work."""

    def __init__(self) -> None:
        self.limit = UNLIMITED
        self._requests = WeightedSemaphore(math.inf)
        self._bytes: TokenBucket | None = None
        self._lock = asyncio.Lock()
        self._changed = asyncio.Event()

    def change(self, limit: WorkLimit) -> None:
        """Apply a new limit, including to queued requests."""
        self.limit = limit
        self._requests.resize(limit.concurrency or math.inf)
        self._bytes = self._bytes or TokenBucket(None, now_s=asyncio.get_running_loop().time)
        self._bytes.set_rate(limit.bytes_per_s)
        self._changed.set()

    def request(self) -> AbstractAsyncContextManager[None]:
        """Hold a permit for one request."""
        return self._requests.hold()

    async def pay(self, size_bytes: int) -> None:
        """Wait for the rate limit, then charge the bytes.

        A cancelled caller is not charged: attempts that time out would otherwise delay all
        later requests indefinitely.
        """
        if self._bytes is None:  # No limit was ever set.
            return
        async with self._lock:
            # Sleep until the token bucket allows more bytes, but wake early if the limit changes.
            while delay_s := self._bytes.delay_s():
                self._changed.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(delay_s):
                        await self._changed.wait()
            self._bytes.take(size_bytes)
