"""Exports error counters as 0 before their first error.

Prometheus's `increase()` would miss the first error of a series that begins at 1.
"""

from collections.abc import Mapping
from typing import Final

from opentelemetry.metrics import Counter, Meter

from aquifer_rpc.telemetry import semconv

_SERIES: Final[list[tuple[Counter, Mapping[str, str]]]] = []


def error_counter(meter: Meter, metric: semconv.Metric, *values: str) -> Counter:
    """Creates a module's counter, with a series at 0 for each of these values of its only attribute."""
    counter = meter.create_counter(**metric.arguments)
    [attribute] = metric.attributes
    _SERIES.extend((counter, {attribute.key: value}) for value in values)
    start_at_zero()
    return counter


def start_at_zero() -> None:
    """Starts the series. Call it once a provider is installed, because earlier counts are dropped."""
    for counter, attributes in _SERIES:
        counter.add(0, attributes)
