"""Remembers why a repeated step of a link fails."""

import math
from typing import Final

from aquifer_core.errors import (
    ConcurrentUpdateError,
    DeadlineExceededError,
    QuotaExceededError,
    StaleLeaderEpochError,
    UnavailableError,
)

PATIENCE_S: Final = 30.0
"""A failure that a change of leader or a restart can cause is reported once it has lasted this long."""

_PASSING: Final = (
    UnavailableError,
    DeadlineExceededError,
    ConcurrentUpdateError,
    QuotaExceededError,
    StaleLeaderEpochError,
)


class Failure:
    """The latest failure of something that is repeated."""

    def __init__(self) -> None:
        self.cause = ""
        self._reported_s = math.inf

    def note(self, error: Exception | None, now_s: float) -> None:
        """Records the outcome of an attempt."""
        if error is None:
            self.cause, self._reported_s = "", math.inf
        else:
            self.cause = str(error) or type(error).__name__
            due_s = now_s + (PATIENCE_S if isinstance(error, _PASSING) else 0)
            self._reported_s = min(self._reported_s, due_s)

    def lasting(self, now_s: float) -> str:
        """The cause, unless it may still pass by itself."""
        return self.cause if now_s >= self._reported_s else ""
