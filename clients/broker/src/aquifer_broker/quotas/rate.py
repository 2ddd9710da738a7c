"""A byte rate over sliding windows, measured as Kafka's `Rate` does."""

from dataclasses import dataclass
from typing import Annotated


@dataclass(frozen=True, slots=True, kw_only=True)
class QuotaWindows:
    """The period over which rates are averaged."""

    count: Annotated[int, "quota.window.num"]
    size_s: Annotated[int, "quota.window.size.seconds"]


@dataclass(slots=True)
class _Sample:
    started_s: float
    last_s: float
    size_bytes: int


class ByteRate:
    """The recent traffic of the clients that share a quota. Times are monotonic."""

    __slots__ = ("_samples", "_total_bytes", "_windows")

    def __init__(self, windows: QuotaWindows) -> None:
        self._windows = windows
        self._samples: list[_Sample] = []
        self._total_bytes = 0

    def record(self, size_bytes: int, now_s: float) -> None:
        """Counts transferred bytes."""
        self._expire(now_s)
        samples = self._samples
        if not samples or now_s - samples[-1].started_s >= self._windows.size_s:
            samples.append(_Sample(now_s, now_s, 0))
        samples[-1].last_s = now_s
        samples[-1].size_bytes += size_bytes
        self._total_bytes += size_bytes

    def allowance_bytes(self, bytes_per_s: float, now_s: float) -> float:
        """Returns how many more bytes fit a quota of `bytes_per_s` now; negative if it is exceeded."""
        self._expire(now_s)
        count, size_s = self._windows.count, self._windows.size_s
        period_s = now_s - self._samples[0].started_s if self._samples else 0.0
        # As in Kafka, a short history is padded with empty windows until it has `count - 1` whole
        # ones. This lets a new client burst.
        missing_windows = max(0, count - 1 - period_s // size_s)
        period_s += missing_windows * size_s
        return bytes_per_s * period_s - self._total_bytes

    def _expire(self, now_s: float) -> None:
        samples, oldest_s = self._samples, now_s - self._windows.count * self._windows.size_s
        while samples and samples[0].last_s <= oldest_s:
            self._total_bytes -= samples.pop(0).size_bytes
