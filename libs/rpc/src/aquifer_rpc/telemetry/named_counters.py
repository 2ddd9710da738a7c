"""Counters with one series for each name that users choose, such as a topic's. These series can end.

A counter of the OpenTelemetry SDK exports each series until the process ends. The counters here
keep their own totals, and the SDK only observes them.
"""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final
from weakref import WeakSet

from aquifer_core.bounds.text import METRIC_TOPICS
from opentelemetry.metrics import CallbackOptions, Meter, Observation

from aquifer_rpc.telemetry import semconv

OTHER: Final = "(other)"
DELETED: Final = "(deleted)"
IDLE_S: Final = 24 * 3600.0
"""A series that has not changed for this long ends. It starts again from zero if it is counted later."""

_TOPIC_COUNTERS: Final[WeakSet[NamedCounter]] = WeakSet()


@dataclass(slots=True)
class _Series:
    attributes: dict[str, str]
    changed_s: float
    total: float = 0
    exported: float = 0


class NamedCounter:
    """A counter whose first attribute has at most `max_series` values at a time.

    Further values are counted under `(other)`. The exporter's thread never adds to a series; it
    only removes idle ones.
    """

    def __init__(
        self,
        meter: Meter,
        metric: semconv.Metric,
        *,
        max_series: int = METRIC_TOPICS.most,
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """Registers the counter with `meter`.

        Create only one counter for each meter and metric, because the SDK ignores a second one.
        """
        self._keys = [attribute.key for attribute in metric.attributes]
        self._max_series = max_series
        self._now_s = now_s
        self._series: dict[tuple[str, ...], _Series] = {}  # By the values of the attributes.
        meter.create_observable_counter(**metric.arguments, callbacks=[self._observe])
        if metric.attributes == (semconv.TOPIC,):
            _TOPIC_COUNTERS.add(self)  # Lets `end_topic_series` end a deleted topic's series.

    def add(self, amount: float, *values: str) -> None:
        """Counts under the values of the metric's attributes, in their order."""
        series = self._series.get(values)
        if series is None:
            is_full = len(self._series) >= self._max_series
            series = self._start((OTHER, *values[1:]) if is_full else values)
        series.total += amount

    def end(self, name: str) -> None:
        """Ends a series. What it has not exported is counted as `(deleted)`, so that sums stay right."""
        series = self._series.pop((name,), None)
        if series is not None and series.total != series.exported:
            self._start((DELETED,)).total += series.total - series.exported

    def _start(self, values: tuple[str, ...]) -> _Series:
        attributes = dict(zip(self._keys, values, strict=True))
        return self._series.setdefault(values, _Series(attributes, self._now_s()))

    def _observe(self, _options: CallbackOptions) -> Iterable[Observation]:
        """Returns each series' total for an export, and removes those unchanged for `IDLE_S`."""
        now_s, observations = self._now_s(), []
        for values, series in self._series.copy().items():
            total = series.total  # Read once, because another thread may be adding to it.
            if total != series.exported:
                series.exported, series.changed_s = total, now_s
            if now_s - series.changed_s < IDLE_S:
                observations.append(Observation(total, series.attributes))
            else:
                self._series.pop(values, None)
        return observations


def end_topic_series(topic: str) -> None:
    """Ends a deleted topic's series in every counter of this process."""
    for counter in _TOPIC_COUNTERS:
        counter.end(topic)
