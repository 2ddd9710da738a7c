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

_TRANSIENT_ERRORS: Final = (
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
        self._report_from_s = math.inf

    def note(self, error: Exception | None, now_s: float) -> None:
        """Records the outcome of an attempt: its `error`, or None for a success.

        A transient error is reported once attempts have failed for `PATIENCE_S`, and any other
        error at once.
        """
        if error is None:
            self.cause, self._report_from_s = "", math.inf
        else:
            self.cause = str(error) or type(error).__name__
            due_s = now_s + (PATIENCE_S if isinstance(error, _TRANSIENT_ERRORS) else 0)
            self._report_from_s = min(self._report_from_s, due_s)

    def lasting(self, now_s: float) -> str:
        """Returns the cause, or an empty text if there is no failure or it may still be transient."""
        return self.cause if now_s >= self._report_from_s else ""
