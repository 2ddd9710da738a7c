"""Limits remote reads while they delay producers and local consumers on the event loop.

Those clients are the *hot traffic*. A remote read must hold a *turn* in the `FairQueue` to run, so
limiting the turns limits how many reads run at once.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

import structlog
from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics

from aquifer_broker.tiering.reads.admission.fair_queue import FairQueue
from aquifer_broker.tiering.reads.hot_traffic import HotTraffic

logger = structlog.get_logger(__name__)

_METER: Final = metrics.get_meter("aquifer_broker")
_LIMIT: Final = _METER.create_gauge(**semconv.BROKER_READ_LIMIT.arguments)

IDLE_INTERVAL_S: Final = 5.0
"""The time between two calls of `ReadBackpressure.sample` while there are no remote reads."""
_PAUSE_S: Final = 0.005
_WINDOW_S: Final = 0.2
_HOT_FOR_S: Final = 1.0
_LINGER_S: Final = 0.02
_PERCENT: Final = 90
_ON_TIME_WINDOWS: Final = 5
_FORGET_AFTER_S: Final = 60.0
_CHEAP_BYTES_PER_S: Final = 16 << 20
"""Cold throughput below this costs negligible CPU time."""
_SMOOTHING: Final = 0.2


async def _loop_delay_s() -> float:
    """Sleeps for 5 ms, and returns by how much the event loop was late."""
    # The loop's clock is cached at the start of each iteration.
    due_s = time.perf_counter() + _PAUSE_S
    await asyncio.sleep(_PAUSE_S)
    return max(0.0, time.perf_counter() - due_s)


class ReadBackpressure:
    """The number of turns while there is hot traffic (`aquifer.remote.fetch.max.loop.delay.ms`).

    The event loop's delay is sampled in *windows* of 0.2 s, and only while there are both hot
    traffic and remote reads. `ReadLimit` turns the windows into a number.

    Most of a large read's work on the loop is to send its result, part by part. A finished read
    therefore *lingers*: it keeps its turn for as long as the reader keeps fetching the next part.

    The benchmark `manager.latency` needs both rules. Without either of them, a producer beside
    eight cold readers waits longer (`hot_p99_with_cold_ms`).

    Attributes:
        linger_s: For how long a finished read keeps its turn after the last fetch of a part.
    """

    def __init__(
        self,
        *,
        target_s: float,
        max_reads: int,
        hot: HotTraffic,
        delay_s: Callable[[], Awaitable[float]] = _loop_delay_s,
        cheap_bytes_per_s: float = _CHEAP_BYTES_PER_S,
        linger_s: float = _LINGER_S,
    ) -> None:
        """`hot` is the traffic with priority, and `delay_s` takes one sample of the loop's delay."""
        self.linger_s = linger_s
        self._hot = hot
        self._delay_s = delay_s
        self._limit = ReadLimit(
            max_reads=max_reads, target_s=target_s, cheap_bytes_per_s=cheap_bytes_per_s
        )
        self._read_bytes = 0
        self._logged_lowered = False

    @property
    def max_turns(self) -> float:
        """The number of reads that may hold a turn now; infinite without hot traffic."""
        return self._limit.value if self._hot.is_within(_HOT_FOR_S) else math.inf

    def count_bytes(self, size_bytes: int) -> None:
        """Counts the bytes that a remote read has returned."""
        self._read_bytes += size_bytes

    async def sample(self, queue: FairQueue) -> None:
        """Measures one window, updates the limit from it, and lets the queue give out any new turns.

        A window without hot traffic counts as idle time. If no turn was held since the last call,
        this records idle time and returns at once.
        """
        if not queue.peak_held:
            self._limit.idle(IDLE_INTERVAL_S)
            self._publish_limit(queue)
            return
        is_hot = self._hot.is_within(_HOT_FOR_S)
        began_s = time.perf_counter()
        delays_s: Sequence[float] = ()
        if is_hot:
            delays_s = await self._delays_s()
        else:
            await asyncio.sleep(_WINDOW_S)
        took_s = time.perf_counter() - began_s
        read_bytes, self._read_bytes = self._read_bytes, 0
        if is_hot:
            window = Window(
                seconds=took_s, delays_s=delays_s, peak_reads=queue.peak_held, read_bytes=read_bytes
            )
            self._limit.seen(window)
        else:
            self._limit.idle(took_s)
        self._publish_limit(queue)
        queue.reset_peak()
        queue.give_turns()

    async def _delays_s(self) -> list[float]:
        until_s = time.perf_counter() + _WINDOW_S
        delays_s: list[float] = []
        while time.perf_counter() < until_s:
            delays_s.append(await self._delay_s())
        return delays_s

    def _publish_limit(self, queue: FairQueue) -> None:
        """Publishes the limit, and logs when throttling starts or ends."""
        _LIMIT.set(self._limit.value)
        if self._limit.lowered != self._logged_lowered:
            self._logged_lowered = self._limit.lowered
            event = "remote_reads_give_way" if self._logged_lowered else "remote_reads_unlimited"
            logger.info(event, limit=self._limit.value, waiting=queue.waiting)


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """Measurements of one sampling window.

    Attributes:
        seconds: Length of the window.
        delays_s: Samples of the event loop's delay.
        peak_reads: The most turns that were held at once.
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
    """A limit that halves after each late window, and grows by one each second otherwise (AIMD).

    A *window* is a period of 0.2 s in which the event loop's delay is sampled. It is *late* if that
    delay exceeds the target. Halving starts from the turns in use, to take effect quickly.

    Reads below 16 MiB/s are *cheap*: they use almost no CPU, so the delay then has another cause,
    and the limit grows with each window. The readers of a slow store are thus not limited. The
    limit is reset only after a minute of inactivity, so it still applies to intermittent clients.

    Attributes:
        value: The most turns that may be held while there is hot traffic.
    """

    def __init__(
        self, *, max_reads: int, target_s: float, cheap_bytes_per_s: float = _CHEAP_BYTES_PER_S
    ) -> None:
        """`max_reads` is at least 1. `target_s` is the target for the 90th percentile of the event loop's delay."""
        self._cheap_bytes_per_s = cheap_bytes_per_s
        self.value = max_reads
        self._max_reads = max_reads
        self._target_s = target_s
        self._on_time_windows = 0  # Counted since the limit was last adjusted.
        self._idle_s = 0.0
        self._bytes_per_s = 0.0  # A moving average of the throughput of remote reads.

    @property
    def lowered(self) -> bool:
        """Whether loop delay has reduced the limit."""
        return self.value < self._max_reads

    def seen(self, window: Window) -> None:
        """Adjusts the limit after a window that had both remote reads and hot traffic."""
        self._idle_s = 0.0
        rate = window.read_bytes / window.seconds
        self._bytes_per_s += _SMOOTHING * (rate - self._bytes_per_s)
        cheap = self._bytes_per_s < self._cheap_bytes_per_s
        is_late = window.delay_s > self._target_s
        if is_late and window.peak_reads and not cheap:
            self.value = max(1, min(self.value, window.peak_reads) // 2)
            self._on_time_windows = 0
            return
        self._on_time_windows += 1
        if cheap or self._on_time_windows >= _ON_TIME_WINDOWS:
            self.value = min(self._max_reads, self.value + 1)
            self._on_time_windows = 0

    def idle(self, seconds: float) -> None:
        """Records time without hot traffic or without remote reads."""
        self._idle_s += seconds
        if self._idle_s >= _FORGET_AFTER_S:
            self.value = self._max_reads
