"""Tells a transfer that has stalled from one that shares a slow network link with others.

A transfer is *small* if it has at most `SMALL_BYTES`, and otherwise *large*. It is *overtaken* once
a later transfer of a similar size has succeeded in under half the time that it has waited, which
shows that the link is not the cause of the wait.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from math import inf
from typing import Final

SMALL_BYTES: Final = 64 << 10
"""The time of a transfer up to this size is the peer's latency, and hardly depends on the link's rate."""


@dataclass(slots=True, kw_only=True, eq=False)
class Transfer:
    """One request with a body. Times are the event loop's.

    Attributes:
        patience_s: How long it may go on while no other transfer succeeds; None for no limit.
        is_overtaken: A later transfer of a similar size has succeeded in half its time, so the link
            does not explain its wait.
    """

    size_bytes: int
    started_s: float
    patience_s: float | None
    timeout: asyncio.Timeout
    is_overtaken: bool = False

    @property
    def is_small(self) -> bool:
        """Whether it has at most `SMALL_BYTES`."""
        return self.size_bytes <= SMALL_BYTES


class Transfers:
    """The transfers in flight to one peer, oldest first."""

    def __init__(self) -> None:
        self._open: dict[Transfer, None] = {}
        self._last_large_success_s, self._last_large_duration_s = -inf, 0.0

    def __iter__(self) -> Iterator[Transfer]:
        return iter(self._open)

    @asynccontextmanager
    async def run(self, size_bytes: int, patience_s: float | None) -> AsyncIterator[Transfer]:
        """Tracks the transfer that the block makes, and times it out if it seems to have stalled.

        The timeout is `patience_s`. It restarts whenever another transfer succeeds, because this
        transfer may just be sharing a slow link. It stops restarting once this transfer is
        overtaken. The total time is unbounded, so the block needs a deadline of its own.

        Raises:
            TimeoutError: The timeout has expired.
        """
        now_s = asyncio.get_running_loop().time
        async with asyncio.timeout(patience_s) as timeout:
            transfer = Transfer(
                size_bytes=size_bytes, started_s=now_s(), patience_s=patience_s, timeout=timeout
            )
            self._open[transfer] = None
            try:
                yield transfer
            finally:
                del self._open[transfer]
        self._succeeded(transfer, now_s())

    def oldest_large(self) -> Transfer | None:
        """Returns the oldest large transfer that is not overtaken, which has waited longest for the link."""
        return next((each for each in self._open if not (each.is_small or each.is_overtaken)), None)

    def may_have_stalled(self, transfer: Transfer) -> bool:
        """Whether a late transfer may have stalled, and so is worth repeating.

        A repeat does not help if the transfer is late only because the link is slow.
        """
        if transfer.is_small or transfer.is_overtaken:
            return True  # A slow link cannot explain the delay.
        if self._last_large_success_s >= transfer.started_s:
            # Another large transfer has succeeded meanwhile without overtaking this transfer, so
            # the link works and is slow.
            return False
        # The cause is unknown. To find out, repeat only the oldest large transfer, once it has
        # taken three times as long as the last large transfer that succeeded.
        waited_s = asyncio.get_running_loop().time() - transfer.started_s
        return waited_s > 3 * self._last_large_duration_s and transfer is self.oldest_large()

    def _succeeded(self, done: Transfer, now_s: float) -> None:
        """Records that `done` has succeeded, and updates the transfers that are still open.

        Each open transfer that `done` has overtaken is marked. The timeouts of the transfers that
        are not overtaken restart, because they may just be sharing a slow link.
        """
        duration_s = now_s - done.started_s
        if not done.is_small:
            self._last_large_success_s, self._last_large_duration_s = now_s, duration_s
        for other in self._open:
            # `done` can overtake a large transfer only with at least half as many bytes.
            is_similar = other.is_small or 2 * done.size_bytes >= other.size_bytes
            other_waited_s = now_s - other.started_s
            if is_similar and 2 * duration_s < other_waited_s:
                other.is_overtaken = True
            if other.is_overtaken:
                continue
            if other.patience_s is not None and not other.timeout.expired():
                other.timeout.reschedule(now_s + other.patience_s)
