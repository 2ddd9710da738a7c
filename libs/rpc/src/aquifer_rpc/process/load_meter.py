"""Measures how busy the event loop of a process is."""

import asyncio
import time
import weakref
from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple, Self

from aquifer_core.concurrency.intake import has_backlog
from aquifer_core.runtime.recent_waits import WINDOW_S
from opentelemetry import metrics
from opentelemetry.metrics import CallbackOptions, Observation

from aquifer_rpc.telemetry import semconv

_SAMPLE_S: Final = 0.5
_LATE_S: Final = 0.005
_METERS: Final[weakref.WeakSet[LoadMeter]] = weakref.WeakSet()


class _Sample(NamedTuple):
    """One sleep of `_SAMPLE_S` on the event loop.

    Attributes:
        seconds: How long the sleep really took.
        cpu_s: The CPU time that the loop's thread used meanwhile.
        has_backlog: Whether requests were waiting to start at its end.
    """

    seconds: float
    cpu_s: float
    has_backlog: bool

    @property
    def delay_s(self) -> float:
        return max(0.0, self.seconds - _SAMPLE_S)


class LoadMeter:
    """Samples the event loop while the context is open, and exports the result as gauges.

    Attributes:
        busy: The share of the last 15 s in which the loop had work. That is its thread's share of a
            core or, if higher, the share of time in which timers were late or requests waited to
            start. So a process that gets only half a core counts as busy when it uses that half up.
        delay_s: The 90th percentile of the timers' delay.
    """

    def __init__(self, service: str) -> None:
        self.service: Final = service
        self.busy = self.delay_s = 0.0

    async def __aenter__(self) -> Self:
        self._task = asyncio.create_task(self._sample(), name="load meter")
        _METERS.add(self)
        return self

    async def __aexit__(self, *_: object) -> None:
        _METERS.discard(self)
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _sample(self) -> None:
        """Takes samples forever, and updates `busy` and `delay_s` from those of the last `WINDOW_S`."""
        samples, span_s = deque[_Sample](), 0.0
        while True:
            began_s, cpu_s = time.perf_counter(), time.thread_time()
            await asyncio.sleep(_SAMPLE_S)
            seconds = time.perf_counter() - began_s
            # One long pause, such as that of a suspended machine, must not fill the whole window.
            seconds = min(seconds, WINDOW_S / 3)
            samples.append(_Sample(seconds, time.thread_time() - cpu_s, has_backlog()))
            span_s += samples[-1].seconds
            while span_s - samples[0].seconds >= WINDOW_S:
                span_s -= samples.popleft().seconds
            self._summarize(samples, span_s)

    def _summarize(self, samples: deque[_Sample], span_s: float) -> None:
        """Computes `busy` and `delay_s` from samples that together lasted `span_s`."""
        cpu_used_s = sum(sample.cpu_s for sample in samples)
        overloaded_s = sum(
            sample.seconds for sample in samples if sample.delay_s > _LATE_S or sample.has_backlog
        )
        busy_s = max(cpu_used_s, overloaded_s)
        # Until the samples fill the window, the rest of the window counts as idle.
        busy_share = busy_s / max(span_s, WINDOW_S)
        self.busy = round(min(1.0, busy_share), 2)
        delays_s = sorted(sample.delay_s for sample in samples)
        self.delay_s = delays_s[len(delays_s) * 9 // 10]


def _observe_busy(_options: CallbackOptions) -> Iterator[Observation]:
    if shares := [meter.busy for meter in list(_METERS)]:
        yield Observation(max(shares))


def _observe_delay(_options: CallbackOptions) -> Iterator[Observation]:
    if delays_s := [meter.delay_s for meter in list(_METERS) if meter.service == "broker"]:
        yield Observation(max(delays_s))


_METER: Final = metrics.get_meter("aquifer_rpc")
_METER.create_observable_gauge(**semconv.PROCESS_BUSY.arguments, callbacks=[_observe_busy])
_METER.create_observable_gauge(**semconv.BROKER_LOOP_DELAY.arguments, callbacks=[_observe_delay])
