"""Bounds active and queued remote reads and rejects the excess."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from aquifer_core.errors import ErrorReason, QuotaExceededError

_RETRY_AFTER_MS: Final = 100


class ReaderPool:
    """Limits concurrent fetch plans, streamed fetches and searches by timestamp, and the number that may wait."""

    def __init__(self, *, readers: int, max_pending: int) -> None:
        self._slots = asyncio.Semaphore(readers)
        self._max_pending = max_pending
        self.active = 0
        self.pending = 0

    @asynccontextmanager
    async def slot(self) -> AsyncIterator[None]:
        """Holds a reader slot for the block; waiters are served in FIFO order.

        Raises:
            QuotaExceededError: too many are waiting (READER_QUEUE_FULL).
        """
        if self._slots.locked() and self.pending >= self._max_pending:
            raise QuotaExceededError(
                f"{self.active} remote reads are in flight and {self.pending} are queued",
                reason=ErrorReason.READER_QUEUE_FULL,
                retry_after_ms=_RETRY_AFTER_MS,
            )
        self.pending += 1
        try:
            await self._slots.acquire()
        finally:
            self.pending -= 1
        self.active += 1
        try:
            yield
        finally:
            self.active -= 1
            self._slots.release()
