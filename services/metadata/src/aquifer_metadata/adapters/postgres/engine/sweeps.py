"""Lets a frequent check look only at recent changes, with a rare sweep of everything as its safety net."""

from typing import Final, NamedTuple

from aquifer_core.ports import Clock

_SWEEP_INTERVAL_MS: Final = 3_600_000
_OVERLAP_MS: Final = 120_000
"""Changes are dated by other processes, before they commit."""


class Pass(NamedTuple):
    """One run of a check. It covers the changes from `since_ms`, or everything if that is None."""

    started_ms: int
    since_ms: int | None


class Sweeps:
    """Tells a check how far to look back. The first run sweeps, and a failed run is covered by the next."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._swept_ms: int | None = None
        self._checked_ms = 0

    def begin(self) -> Pass:
        """Returns the next run."""
        now_ms = self._clock.now_ms()
        if self._swept_ms is None or not 0 <= now_ms - self._swept_ms < _SWEEP_INTERVAL_MS:
            return Pass(now_ms, None)
        return Pass(now_ms, self._checked_ms - _OVERLAP_MS)

    def complete(self, run: Pass) -> None:
        """Records that a run has succeeded."""
        self._checked_ms = run.started_ms
        if run.since_ms is None:
            self._swept_ms = run.started_ms
