"""The last hour of the cluster's traffic, from what the brokers remember.

Each broker counts its traffic in *periods* of a fixed length, which start at multiples of that
length. A *point* has the rates of all brokers together in one period.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from aquifer.broker.v1.broker_log_service_pb2 import RecentTraffic, TrafficPeriod

HOUR_MS: Final = 3_600_000
_SHORTEST_MS: Final = 2_000
"""A period that has only just begun has no rate yet."""


class Point(NamedTuple):
    """The traffic of all brokers in the period that ends at `end_ms`. The times are None without a Produce request."""

    end_ms: int
    written_bytes_per_s: float
    read_bytes_per_s: float
    puts_per_s: float
    median_ms: float | None
    p99_ms: float | None


class TrafficHistory:
    """Adds up the brokers' periods.

    It also remembers them, so that a broker's past traffic stays after the broker stops. Calls must
    not overlap.
    """

    def __init__(self) -> None:
        # By the period's start, and then by the broker's id and the time when it began to count.
        self._periods: defaultdict[int, dict[tuple[int, int], TrafficPeriod]] = defaultdict(dict)
        # The earliest time at which any broker began to count.
        self._since_ms: int | None = None

    def add(self, brokers: Mapping[int, RecentTraffic], now_ms: int) -> list[Point]:
        """Remembers the periods that `brokers` report, and returns the points of the last hour, oldest first.

        Older periods are forgotten. There are no points if no broker has reported.
        """
        period_ms = max((traffic.period_ms for traffic in brokers.values()), default=0)
        if not period_ms:
            return []
        for broker_id, traffic in brokers.items():
            self._since_ms = min(self._since_ms or now_ms, traffic.since_ms)
            for period in traffic.periods:
                # A copy is stored, because a nested protobuf message keeps its parent in memory.
                copy = TrafficPeriod()
                copy.CopyFrom(period)
                self._periods[period.start_ms][broker_id, traffic.since_ms] = copy
        shown_from_ms = max(self._since_ms or now_ms, now_ms - HOUR_MS)
        first_start_ms = shown_from_ms - shown_from_ms % period_ms
        # A period that has only just begun has no rate yet, and is left out.
        period_starts = range(first_start_ms, now_ms - _SHORTEST_MS, period_ms)
        for start_ms in self._periods.keys() - set(period_starts):
            del self._periods[start_ms]
        # The first and the last point cover only the part of their period that was counted.
        return [
            _point(
                list(self._periods[start_ms].values()),
                range(max(start_ms, self._since_ms or 0), min(start_ms + period_ms, now_ms)),
            )
            for start_ms in period_starts
        ]


def _point(periods: Sequence[TrafficPeriod], time_ms: range) -> Point:
    """Adds up the brokers' counts for one period, and returns them as rates over the span `time_ms`."""
    seconds = max(len(time_ms), _SHORTEST_MS) / 1000
    median_ms, p99_ms = _quantiles_ms((period.acknowledgements for period in periods), (0.5, 0.99))
    return Point(
        end_ms=time_ms.stop,
        written_bytes_per_s=sum(period.written_bytes for period in periods) / seconds,
        read_bytes_per_s=sum(period.read_bytes for period in periods) / seconds,
        puts_per_s=sum(period.wal_puts for period in periods) / seconds,
        median_ms=median_ms,
        p99_ms=p99_ms,
    )


def _quantiles_ms(
    histograms: Iterable[Mapping[int, int]], shares: Sequence[float]
) -> list[float | None]:
    """Merges histograms, and returns the quantile for each of `shares`, such as 0.5 for the median.

    A histogram maps a duration in microseconds to a count. The quantiles are None if all are empty.
    """
    counts: Counter[int] = Counter()
    for histogram in histograms:
        counts.update(histogram)
    durations_us = sorted(counts)
    cumulative_counts = list(accumulate(map(counts.__getitem__, durations_us)))

    def quantile_ms(share: float) -> float | None:
        for duration_us, count in zip(durations_us, cumulative_counts, strict=True):
            if count >= share * cumulative_counts[-1]:  # The last cumulative count is the total.
                return duration_us / 1000
        return None

    return [quantile_ms(share) for share in shares]
