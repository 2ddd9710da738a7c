"""Says how long a process has lately waited for one of its dependencies."""

import statistics
import time
from collections import deque
from typing import Final

WINDOW_S: Final = 15.0
_MIN_SAMPLES: Final = 3
_SAMPLE_GAP_S: Final = 0.05


class RecentWaits:
    """Keeps at most twenty waits a second, so that a burst of quick ones cannot outvote a long slow period."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float]] = deque(maxlen=round(WINDOW_S / _SAMPLE_GAP_S))

    def note(self, wait_s: float) -> None:
        """Records a wait that has just ended, whatever its outcome, or a sample of one that goes on."""
        now_s = time.monotonic()
        if not self._samples or now_s - self._samples[-1][0] >= _SAMPLE_GAP_S:
            self._samples.append((now_s, wait_s))

    def median_s(self) -> float:
        """Returns the median wait of the last 15 s, or that of the last 5 s if that is lower.

        Returns 0 unless the waits have lasted for a while and still go on.
        """
        whole_window, last_third = self._since(WINDOW_S), self._since(WINDOW_S / 3)
        if len(whole_window) < _MIN_SAMPLES or not last_third:
            return 0.0
        last_half = self._since(WINDOW_S / 2)
        if len(last_half) == len(whole_window):
            # All samples are from the last 7.5 s, so they may be only a short burst.
            return 0.0
        return min(statistics.median(whole_window), statistics.median(last_third))

    def _since(self, ago_s: float) -> list[float]:
        since_s = time.monotonic() - ago_s
        return [wait_s for ended_s, wait_s in self._samples if ended_s >= since_s]
