"""Measures how much of the process's core each shard uses."""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

_WINDOW_S: Final = 60.0
_SAMPLE_S: Final = 0.9


class _Sample(NamedTuple):
    begun_s: float
    cpu_s: float
    batches: int


class LoadMeter:
    """Divides the process's CPU time among its shards by their batches, over the last minute.

    Without batches there is no load.
    """

    def __init__(self, now_s: Callable[[], float], cpu_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._cpu_s = cpu_s
        self._sampled_s, self._used_s = now_s(), cpu_s()
        self._totals: Mapping[int, int] = {}
        self._samples: dict[int, deque[_Sample]] = {}

    def sample(self, totals: Mapping[int, int]) -> None:
        """Takes the number of batches that each served shard has had in its term. Call it about every second."""
        now_s, used_s = self._now_s(), self._cpu_s()
        if now_s - self._sampled_s < _SAMPLE_S:
            return
        added = {shard: max(0, totals[shard] - self._totals.get(shard, 0)) for shard in totals}
        cost_s = (used_s - self._used_s) / (sum(added.values()) or 1)
        self._samples = {shard: self._samples.get(shard, deque()) for shard in totals}
        for shard, samples in self._samples.items():
            samples.append(_Sample(self._sampled_s, cost_s * added[shard], added[shard]))
            while samples and samples[0].begun_s < now_s - _WINDOW_S:
                samples.popleft()
        self._sampled_s, self._used_s, self._totals = now_s, used_s, totals

    def load(self, shard: int) -> float:
        """The share of a core. It rises over a shard's first minute, so a takeover alone does not make it busy."""
        return sum(sample.cpu_s for sample in self._samples.get(shard, ())) / _WINDOW_S

    def batches_per_s(self, shard: int) -> float:
        """The rate of the shard's batches, resends included."""
        if not (samples := self._samples.get(shard)):
            return 0.0
        return sum(sample.batches for sample in samples) / (self._sampled_s - samples[0].begun_s)
