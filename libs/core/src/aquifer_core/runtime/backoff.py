"""Exponential backoff with jitter."""

import random
from dataclasses import dataclass
from typing import Final

__all__ = ["Backoff"]

_MAX_EXPONENT: Final = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class Backoff:
    """Delays that start at `initial_ms` and double up to `max_ms`.

    Attributes:
        jitter: largest random deviation, as a fraction of the delay.
        shorten_only: jitter never lengthens a delay, so `max_ms` is a strict bound.
    """

    initial_ms: float
    max_ms: float
    jitter: float = 0.2
    shorten_only: bool = False

    @classmethod
    def between(cls, min_s: float, max_s: float, *, jitter: float = 0.5) -> Backoff:
        """Return a backoff given in seconds that never exceeds `max_s`."""
        return cls(initial_ms=min_s * 1000, max_ms=max_s * 1000, jitter=jitter, shorten_only=True)

    def delay_s(self, failures: int) -> float:
        """Return the delay after `failures` consecutive failures, counted from 1."""
        exponent = min(max(failures - 1, 0), _MAX_EXPONENT)
        delay_ms = min(self.initial_ms * (1 << exponent), self.max_ms)
        upper = 1 if self.shorten_only else 1 + self.jitter
        return delay_ms * random.uniform(1 - self.jitter, upper) / 1000
