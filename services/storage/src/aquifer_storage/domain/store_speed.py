"""Observed latency and per-connection bandwidth of an object store."""

import math
from collections import deque
from itertools import islice
from typing import Final

_SAMPLES: Final = 128
_LATEST_SAMPLES: Final = 5
_MIN_TRANSFER_BYTES: Final = 512 << 10
_TARGET_BYTES_PER_S: Final = 512e6
"""Rate that one reader or copy should be able to reach: about what one process can verify and send."""


class Samples:
    """The most recent values of a measurement."""

    def __init__(self) -> None:
        self._values: deque[float] = deque(maxlen=_SAMPLES)
        self._sorted: list[float] | None = None

    def __len__(self) -> int:
        return len(self._values)

    def add(self, value: float) -> None:
        self._values.append(value)
        self._sorted = None

    def quantile(self, fraction: float) -> float:
        """Return a quantile below 1, or 0 if there are no values."""
        if self._sorted is None:
            self._sorted = sorted(self._values) or [0.0]
        return self._sorted[int(len(self._sorted) * fraction)]

    def expected(self, fraction: float = 0.5) -> float:
        """Returns the quantile of all values, or that of the last few values if it is higher.

        The last few values show at once that a store has slowed down. The quantile of all values
        would show that only after a gigabyte of reads.
        """
        latest = sorted(islice(reversed(self._values), _LATEST_SAMPLES)) or [0.0]
        return max(self.quantile(fraction), latest[int(len(latest) * fraction)])


class StoreSpeed:
    """Sizes parallel transfers from recent requests. An unmeasured store counts as instantaneous.

    Attributes:
        latency_s: time from sending a GET to its response headers.
        connections: maximum concurrent requests.
    """

    def __init__(self, connections: int = 16) -> None:
        self.connections = connections
        self.latency_s = Samples()
        self._download_s_per_byte = Samples()
        self._upload_s_per_byte = Samples()

    def downloaded(self, size_bytes: int, seconds: float) -> None:
        """Record a response body. Small ones arrive in one burst and are ignored."""
        if size_bytes >= _MIN_TRANSFER_BYTES:
            self._download_s_per_byte.add(seconds / size_bytes)

    def uploaded(self, size_bytes: int, seconds: float) -> None:
        """Record a whole upload request, including its latency."""
        if size_bytes >= _MIN_TRANSFER_BYTES:
            self._upload_s_per_byte.add(seconds / size_bytes)

    def parallel_gets(self, size_bytes: int) -> int:
        """Concurrent GETs of this size that sustain the target rate; at least two."""
        latency_s = self.latency_s.expected()
        return _connections(latency_s / size_bytes + self._download_s_per_byte.expected())

    def parallel_parts(self) -> int:
        """Concurrent part uploads that sustain the target rate; at least two."""
        return _connections(self._upload_s_per_byte.quantile(0.5))


def _connections(s_per_byte: float) -> int:
    return max(2, math.ceil(_TARGET_BYTES_PER_S * s_per_byte))
