"""Tells a transfer that has stalled from one that shares a slow link with others."""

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
        is_overtaken: A later one of a similar size has succeeded in half its time, so the link does
            not explain its wait.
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
        self._large_succeeded_s, self._large_taken_s = -inf, 0.0

    def __iter__(self) -> Iterator[Transfer]:
        return iter(self._open)

    @asynccontextmanager
    async def run(self, size_bytes: int, patience_s: float | None) -> AsyncIterator[Transfer]:
        """Follows the transfer that the block makes, which needs a deadline of its own.

        Raises:
            TimeoutError: `patience_s` have passed since it began, and since the last success of
                another before it was overtaken.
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
        """The transfer that has waited longest for the link."""
        return next((each for each in self._open if not (each.is_small or each.is_overtaken)), None)

    def may_have_stalled(self, transfer: Transfer) -> bool:
        """Whether a late transfer is worth repeating.

        While no large one succeeds, the cause is unknown, and the oldest finds it out.
        """
        if transfer.is_small or transfer.is_overtaken:
            return True
        return (
            self._large_succeeded_s < transfer.started_s
            and asyncio.get_running_loop().time() - transfer.started_s > 3 * self._large_taken_s
            and transfer is self.oldest_large()
        )

    def _succeeded(self, done: Transfer, now_s: float) -> None:
        if not done.is_small:
            self._large_succeeded_s, self._large_taken_s = now_s, now_s - done.started_s
        for other in self._open:
            is_similar = other.is_small or 2 * done.size_bytes >= other.size_bytes
            if is_similar and 2 * (now_s - done.started_s) < now_s - other.started_s:
                other.is_overtaken = True
            if not (other.patience_s is None or other.is_overtaken or other.timeout.expired()):
                other.timeout.reschedule(now_s + other.patience_s)
