"""Tells the metadata service which records this broker is about to delete on purpose."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.known_bounds import BOUNDS_PER_MESSAGE
from aquifer_rpc.process.supervised import SupervisedLoop

Send = Callable[[Sequence[tuple[TopicIdPartition, int]]], Awaitable[None]]

_WAIT_S: Final = 3.0


class StartDeclarations:
    """Declares log starts, many in one call. The owner enters `loop`.

    An outage of the metadata service must not fill the disks, so callers then go on, and the declaration follows later.
    """

    def __init__(self, send: Send, *, wait_s: float = _WAIT_S) -> None:
        self._send = send
        self._wait_s = wait_s
        self._pending: dict[TopicIdPartition, int] = {}
        self._next_round = asyncio.Event()
        self._is_behind = False
        self.loop = SupervisedLoop(
            "log start declarations", self._deliver, interval_s=60.0, backoff_max_s=1.0
        )

    async def declare(self, starts: Sequence[tuple[TopicIdPartition, int]]) -> None:
        """Returns when the log starts are recorded, or the metadata service is found to be unavailable."""
        if not starts:
            return
        for where, offset in starts:
            self._pending[where] = max(offset, self._pending.get(where, 0))
        self.loop.wake()
        if not self._is_behind:
            ended = self._next_round
            with suppress(TimeoutError):
                await asyncio.wait_for(ended.wait(), self._wait_s)
            self._is_behind |= not ended.is_set()

    async def _deliver(self) -> None:
        ended, self._next_round = self._next_round, asyncio.Event()
        try:
            waiting = iter(list(self._pending.items()))
            while some := list(islice(waiting, BOUNDS_PER_MESSAGE)):
                await self._send(some)
                for where, offset in some:
                    if self._pending[where] == offset:
                        del self._pending[where]
        except Exception:
            self._is_behind = True
            raise
        else:
            self._is_behind = False
        finally:
            ended.set()
