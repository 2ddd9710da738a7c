"""Notices a store that leaves writes unanswered. The readiness probe only reads, so it would pass."""

import math
from collections.abc import Callable, Hashable
from typing import Final, NamedTuple

_SLOWEST_BYTES_PER_S: Final = 256 << 10
_GIVEN_UP_COUNTS_S: Final = 60.0


class _Write(NamedTuple):
    started_s: float
    size_bytes: int


class OpenWrites:
    """The writes in flight that were sent since the store last answered a write.

    Any answer shows that the store works, so it clears all earlier writes. A write is *given up* if
    it ends without an answer.
    """

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._open: dict[Hashable, _Write] = {}
        # When a write was last given up, and the longest wait of the writes given up recently.
        self._given_up_s = -math.inf
        self._given_up_after_s = 0.0

    def begin(self, request: Hashable, size_bytes: int) -> None:
        """Notes that a write was sent."""
        self._open[request] = _Write(self._now_s(), size_bytes)

    def end(self, request: Hashable, *, is_answered: bool) -> None:
        """Notes that a write has ended, with an answer of the store or because it was given up."""
        if is_answered:
            self._open.clear()
            self._given_up_after_s = 0.0
        elif write := self._open.pop(request, None):
            waited_s = self._now_s() - write.started_s
            self._given_up_after_s = max(waited_s, self._longest_recent_wait_s())
            self._given_up_s = self._now_s()

    def stall(self, patience_s: float) -> str | None:
        """Returns a description of the stall if a write is overdue; otherwise None.

        A write is overdue after `patience_s`, plus the time for its bytes on a slow link. If a
        write was recently given up after more than `patience_s`, any open write, such as its retry,
        is overdue at once.
        """
        has_timed_out = self._longest_recent_wait_s() > patience_s
        is_stalled = any(  # Without an open write, there is no stall.
            has_timed_out
            or self._now_s() - started_s > patience_s + size_bytes / _SLOWEST_BYTES_PER_S
            for started_s, size_bytes in self._open.values()
        )
        return f"no write was answered for over {patience_s:g} s" if is_stalled else None

    def _longest_recent_wait_s(self) -> float:
        is_recent = self._now_s() - self._given_up_s < _GIVEN_UP_COUNTS_S
        return self._given_up_after_s if is_recent else 0.0
