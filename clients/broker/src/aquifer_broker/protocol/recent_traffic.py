"""Keeps the last hour of this process's traffic, so that the console needs no metrics back end."""

import time
from collections import Counter, deque
from dataclasses import dataclass, field
from math import ceil, log2
from typing import Final

PERIOD_MS: Final = 15_000
_PERIODS: Final = 3_600_000 // PERIOD_MS
_STEPS_PER_DOUBLING: Final = 8
_SHORTEST_US: Final = 64


@dataclass(slots=True)
class Period:
    """The traffic of `PERIOD_MS`, by the wall clock.

    Attributes:
        acknowledgements: The number of Produce requests by their duration in microseconds, rounded up by at most 9 %.
    """

    start_ms: int
    written_bytes: int = 0
    read_bytes: int = 0
    wal_puts: int = 0
    acknowledgements: Counter[int] = field(default_factory=Counter)

    def acknowledged(self, seconds: float) -> None:
        """Counts a Produce request."""
        step = ceil(_STEPS_PER_DOUBLING * log2(max(_SHORTEST_US, seconds * 1e6)))
        self.acknowledgements[ceil(2 ** (step / _STEPS_PER_DOUBLING))] += 1


class RecentTraffic:
    """The periods in which anything happened.

    Attributes:
        since_ms: When counting began.
    """

    def __init__(self) -> None:
        self.since_ms = _now_ms()
        self._periods: deque[Period] = deque(maxlen=_PERIODS + 1)

    def current(self) -> Period:
        """Returns the period that contains the present time, and creates it if necessary."""
        now_ms, periods = _now_ms(), self._periods
        start_ms = now_ms - now_ms % PERIOD_MS
        # Periods lie in the future if the clock has been set back.
        while periods and periods[-1].start_ms > start_ms:
            periods.pop()
        if not periods or periods[-1].start_ms < start_ms:
            periods.append(Period(start_ms))
        return periods[-1]

    def last_hour(self) -> list[Period]:
        """Returns the periods, oldest first. The last one is the current one."""
        oldest_ms = self.current().start_ms - _PERIODS * PERIOD_MS
        return [period for period in self._periods if period.start_ms >= oldest_ms]


def _now_ms() -> int:
    return int(1000 * time.time())


RECENT: Final = RecentTraffic()
