"""Metrics of the replication data path."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol

from aquifer_rpc.telemetry import semconv
from opentelemetry.metrics import Observation, get_meter


class _Observed(Protocol):
    """The source of a broker's gauges, which is called from the exporter's thread."""

    def max_lag(self) -> int: ...

    def under_min_isr_partitions(self) -> int: ...

    def failed_partitions(self) -> int: ...


_METER: Final = get_meter("aquifer_broker")
_OBSERVED: Final[list[_Observed]] = []


def _gauge(metric: semconv.Metric, value: Callable[[_Observed], int]) -> None:
    _METER.create_observable_gauge(
        callbacks=[lambda _: [Observation(value(source)) for source in tuple(_OBSERVED)]],
        **metric.arguments,
    )


_BYTES: Final = _METER.create_counter(**semconv.REPLICATION_BYTES.arguments)
_gauge(semconv.REPLICATION_MAX_LAG, lambda source: source.max_lag())
_gauge(semconv.REPLICATION_UNDER_MIN_ISR, lambda source: source.under_min_isr_partitions())
_gauge(semconv.REPLICATION_FAILED_PARTITIONS, lambda source: source.failed_partitions())


@contextmanager
def observing(source: _Observed) -> Iterator[None]:
    """Reports a broker's gauges while the context is open."""
    _OBSERVED.append(source)
    try:
        yield
    finally:
        _OBSERVED.remove(source)


def replicated(size_bytes: int) -> None:
    """Counts record bytes received from a leader."""
    _BYTES.add(size_bytes)
