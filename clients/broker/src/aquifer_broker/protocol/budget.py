"""Memory budget for responses, shared by all connections."""

from collections import Counter
from collections.abc import Hashable
from dataclasses import replace
from typing import Final

from aquifer_core.bounds.requests import UNREAD_RESPONSE_BYTES

_SENDER_SHARES: Final = 4


class ResponseBudget:
    """Bytes of responses held for clients that have not read them yet.

    Never blocks: when little is left a fetch gets less, down to `floor_bytes`, so that a slow
    consumer cannot stop the others and memory stays below limit + floor * connections (one batch
    may exceed it). Records count from when they were read.

    Other content cannot be cut short, so it is refused instead: see `claim`.
    """

    def __init__(self, limit_bytes: int, floor_bytes: int = 64 * 1024) -> None:
        self._limit_bytes = limit_bytes
        self._floor_bytes = floor_bytes
        self.used_bytes = 0
        self._claims: Counter[Hashable] = Counter()
        self._claimed_bytes = 0

    def grant(self, wanted_bytes: int, held_bytes: int = 0) -> int:
        """Bytes that a fetch may read now, given those it already holds."""
        floor_bytes = max(0, self._floor_bytes - held_bytes)
        return min(wanted_bytes, max(floor_bytes, self._limit_bytes - self.used_bytes))

    def hold(self, size_bytes: int) -> None:
        """Counts bytes queued for a client."""
        self.used_bytes += size_bytes

    def release(self, size_bytes: int) -> None:
        """Releases bytes that were sent."""
        self.used_bytes -= size_bytes

    def claim(self, sender: Hashable, size_bytes: int) -> None:
        """Reserves room for the part of an unsent response that is not records, until `unclaim`.

        All claims together may take the whole budget, and one sender's claims a quarter of it. Each
        limit applies only if it has an earlier claim to count, so a single large response can pass.

        Raises:
            InvalidRequestError: The sender's claims would exceed its share, or all claims together
                the budget.
        """
        if self._claimed_bytes:
            total_bound = replace(UNREAD_RESPONSE_BYTES, most=self._limit_bytes)
            total_bound.check(self._claimed_bytes + size_bytes)
        if own_bytes := self._claims[sender]:
            share_bound = replace(UNREAD_RESPONSE_BYTES, most=self._limit_bytes // _SENDER_SHARES)
            share_bound.check(own_bytes + size_bytes)
        self._claims[sender] += size_bytes
        self._claimed_bytes += size_bytes

    def unclaim(self, sender: Hashable, size_bytes: int) -> None:
        """Ends a claim whose bytes were sent."""
        self._claimed_bytes -= size_bytes
        self._claims[sender] -= size_bytes
        if not self._claims[sender]:
            del self._claims[sender]
