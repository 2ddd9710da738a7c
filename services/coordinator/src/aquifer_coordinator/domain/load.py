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
        # As of the last sample: the time, the process's CPU time, and each shard's batch count.
        self._sampled_s, self._used_s = now_s(), cpu_s()
        self._totals: Mapping[int, int] = {}
        self._samples: dict[int, deque[_Sample]] = {}

    def sample(self, totals: Mapping[int, int]) -> None:
        """Divides the CPU time since the last sample among the shards, by their new batches.

        `totals` has the number of batches that each served shard has had in its term. Call this
        about every second.
        """
        now_s, cpu_total_s = self._now_s(), self._cpu_s()
        if now_s - self._sampled_s < _SAMPLE_S:
            return
        # A total starts again from 0 in a new term, so the difference can be negative.
        new_batches = {
            shard: max(0, totals[shard] - self._totals.get(shard, 0)) for shard in totals
        }
        cpu_per_batch_s = (cpu_total_s - self._used_s) / (sum(new_batches.values()) or 1)
        # This drops the samples of the shards that are not served any more.
        self._samples = {shard: self._samples.get(shard, deque()) for shard in totals}
        for shard, samples in self._samples.items():
            samples.append(
                _Sample(self._sampled_s, cpu_per_batch_s * new_batches[shard], new_batches[shard])
            )
            while samples and samples[0].begun_s < now_s - _WINDOW_S:
                samples.popleft()
        self._sampled_s, self._used_s, self._totals = now_s, cpu_total_s, totals

    def load(self, shard: int) -> float:
        """Returns the share of a core that the shard has used in the last minute.

        The value rises over a shard's first minute, so a takeover alone does not make the shard
        count as busy.
        """
        return sum(sample.cpu_s for sample in self._samples.get(shard, ())) / _WINDOW_S

    def batches_per_s(self, shard: int) -> float:
        """The rate of the shard's batches, resends included."""
        if not (samples := self._samples.get(shard)):
            return 0.0
        return sum(sample.batches for sample in samples) / (self._sampled_s - samples[0].begun_s)
