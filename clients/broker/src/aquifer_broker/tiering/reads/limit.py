"""Adaptive (AIMD) concurrency limit for remote reads."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

_PERCENT: Final = 90
_ON_TIME_WINDOWS: Final = 5
_FORGET_AFTER_S: Final = 60.0
CHEAP_BYTES_PER_S: Final = 16 << 20
"""Cold throughput below this costs negligible CPU time."""

_SMOOTHING: Final = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """Measurements of one sampling window.

    Attributes:
        seconds: Length of the window.
        delays_s: Samples of the event loop's delay.
        peak_reads: Peak number of read permits in use.
        read_bytes: Bytes returned by remote reads.
    """

    seconds: float
    delays_s: Sequence[float]
    peak_reads: int
    read_bytes: int

    @property
    def delay_s(self) -> float:
        """90th percentile of the event loop lag."""
        ordered = sorted(self.delays_s)
        return ordered[len(ordered) * _PERCENT // 100] if ordered else 0.0


class ReadLimit:
    """A limit that is halved while the event loop is late and raised by one a second while it is not.

    Halving starts from the permits in use, to take effect quickly. Reads below 16 MiB/s use almost no CPU, so
    lag then has another cause and the limit is raised each window; this avoids throttling readers of a slow
    store. The limit survives a minute of inactivity, for intermittent clients.

    Attributes:
        value: Maximum concurrent reads while there is local traffic.
    """

    def __init__(
        self, *, max_reads: int, target_s: float, cheap_bytes_per_s: float = CHEAP_BYTES_PER_S
    ) -> None:
        """`max_reads` is at least 1. `target_s` is the target for the 90th percentile of the event loop's delay."""
        self._cheap_bytes_per_s = cheap_bytes_per_s
        self.value = max_reads
        self._max_reads = max_reads
        self._target_s = target_s
        self._on_time_windows = 0
        self._idle_s = 0.0
        self._bytes_per_s = 0.0

    @property
    def lowered(self) -> bool:
        """Whether loop delay has reduced the limit."""
        return self.value < self._max_reads

    def seen(self, window: Window) -> None:
        """Record a window with both remote reads and local traffic."""
        self._idle_s = 0.0
        rate = window.read_bytes / window.seconds
        self._bytes_per_s += _SMOOTHING * (rate - self._bytes_per_s)
        cheap = self._bytes_per_s < self._cheap_bytes_per_s
        if window.delay_s > self._target_s and window.peak_reads and not cheap:
            self.value = max(1, min(self.value, window.peak_reads) // 2)
            self._on_time_windows = 0
            return
        self._on_time_windows += 1
        if cheap or self._on_time_windows >= _ON_TIME_WINDOWS:
            self.value = min(self._max_reads, self.value + 1)
            self._on_time_windows = 0

    def idle(self, seconds: float) -> None:
        """Record time without local traffic or without remote reads."""
        self._idle_s += seconds
        if self._idle_s >= _FORGET_AFTER_S:
            self.value = self._max_reads
