"""Keeps a transaction open while this process computes."""

import time
from typing import Final

from aquifer_core.concurrency.time_slices import TimeSlices
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

_MAX_IDLE_S: Final = 1.0
_PING: Final = text("SELECT 1")


class TransactionSlices(TimeSlices):
    """Time slices for work between two statements of a transaction, which also show PostgreSQL that
    the process is alive.

    PostgreSQL ends an idle transaction, to free the locks of a process that has stalled. One that
    is merely short of CPU would otherwise begin the same work again and again.
    """

    def __init__(self, connection: AsyncConnection) -> None:
        super().__init__()
        self._connection = connection
        self._pinged_s = time.monotonic()

    async def pause(self) -> None:
        await super().pause()
        if time.monotonic() - self._pinged_s > _MAX_IDLE_S:
            await self._connection.execute(_PING)
            self._pinged_s = time.monotonic()
