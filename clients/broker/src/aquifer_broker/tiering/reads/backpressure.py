"""Throttles remote reads when event loop lag affects producers and local fetches."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

import structlog
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics

from aquifer_broker.tiering.reads.hot_traffic import HotTraffic
from aquifer_broker.tiering.reads.limit import CHEAP_BYTES_PER_S, ReadLimit, Window
from aquifer_broker.tiering.reads.permits import ReadPermits

logger = structlog.get_logger(__name__)

_METER: Final = metrics.get_meter("aquifer_broker")
_LIMIT: Final = _METER.create_gauge(**semconv.BROKER_READ_LIMIT.arguments)

_PAUSE_S: Final = 0.005
_WINDOW_S: Final = 0.2
_IDLE_S: Final = 5.0
_HOT_FOR_S: Final = 1.0


async def _loop_delay_s() -> float:
    """Sleep for 5 ms and return the event loop lag."""
    # The loop's clock is cached at the start of each iteration.
    due_s = time.perf_counter() + _PAUSE_S
    await asyncio.sleep(_PAUSE_S)
    return max(0.0, time.perf_counter() - due_s)


class ReadBackpressure:
    """Limits concurrent remote reads according to the event loop's delay.

    Lag is measured only while there are both local traffic and remote reads.

    Attributes:
        permits: The read permits.
        loop: The monitor, which the owner must enter.
    """

    def __init__(
        self,
        *,
        target_s: float,
        max_reads: int,
        hot: HotTraffic,
        delay_s: Callable[[], Awaitable[float]] = _loop_delay_s,
        cheap_bytes_per_s: float = CHEAP_BYTES_PER_S,
    ) -> None:
        """`target_s` and `cheap_bytes_per_s` go to `ReadLimit`.

        `hot` is the traffic with priority, and `delay_s` measures the loop's lag.
        """
        self._hot = hot
        self._delay_s = delay_s
        self._limit = ReadLimit(
            max_reads=max_reads, target_s=target_s, cheap_bytes_per_s=cheap_bytes_per_s
        )
        self._read_bytes = 0
        self._logged_lowered = False
        self.loop = SupervisedLoop("remote read yield", self._watch, interval_s=_IDLE_S)
        self.permits = ReadPermits(lambda: self.limit, on_used=self.loop.wake)

    @property
    def limit(self) -> float:
        """Reads that may be in progress now; infinite without hot traffic."""
        return self._limit.value if self._hot.is_within(_HOT_FOR_S) else math.inf

    def count_bytes(self, size_bytes: int) -> None:
        """Count the bytes of a remote read."""
        self._read_bytes += size_bytes

    async def _watch(self) -> None:
        """Samples one window; repeated while there are reads."""
        if not self.permits.peak_used:
            self._limit.idle(_IDLE_S)
            self._publish_limit()
            return
        hot = self._hot.is_within(_HOT_FOR_S)
        began_s = time.perf_counter()
        delays_s = await self._delays_s() if hot else await asyncio.sleep(_WINDOW_S, ())
        took_s = time.perf_counter() - began_s
        read_bytes, self._read_bytes = self._read_bytes, 0
        if hot:
            window = Window(
                seconds=took_s,
                delays_s=delays_s,
                peak_reads=self.permits.peak_used,
                read_bytes=read_bytes,
            )
            self._limit.seen(window)
        else:
            self._limit.idle(took_s)
        self._publish_limit()
        self.permits.reset_peak()
        self.permits.wake()
        self.loop.wake()

    async def _delays_s(self) -> list[float]:
        until_s = time.perf_counter() + _WINDOW_S
        delays_s: list[float] = []
        while time.perf_counter() < until_s:
            delays_s.append(await self._delay_s())
        return delays_s

    def _publish_limit(self) -> None:
        """Publishes the limit, and logs when throttling starts or ends."""
        _LIMIT.set(self._limit.value)
        if self._limit.lowered != self._logged_lowered:
            self._logged_lowered = self._limit.lowered
            event = "remote_reads_give_way" if self._logged_lowered else "remote_reads_unlimited"
            logger.info(event, limit=self._limit.value, waiting=self.permits.waiting)
