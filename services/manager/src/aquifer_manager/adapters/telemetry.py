"""Spans and metrics of the manager over the OpenTelemetry API; names are declared in
`aquifer_rpc.telemetry.semconv`.
"""

import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final, Protocol

from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.named_counters import NamedCounter, end_topic_series
from aquifer_rpc.telemetry.records import partition_attributes
from aquifer_rpc.telemetry.sampling import outside_routine
from opentelemetry import metrics, trace
from opentelemetry.metrics import CallbackOptions, Observation

from aquifer_manager.domain.partitions.view import CopyLag
from aquifer_manager.domain.scheduling.tasks import TaskHealth, TaskType

_TRACER: Final = trace.get_tracer("aquifer_manager")
_METER: Final = metrics.get_meter("aquifer_manager")

_PREFIX: Final = "aquifer.remote."
_COUNTED: Final = (
    semconv.COPY_BYTES,
    semconv.COPY_REQUESTS,
    semconv.COPY_ERRORS,
    semconv.FETCH_BYTES,
    semconv.FETCH_REQUESTS,
    semconv.FETCH_ERRORS,
    semconv.DELETE_BYTES,
    semconv.DELETE_REQUESTS,
    semconv.DELETE_ERRORS,
    semconv.INDEX_ANSWERS,
    semconv.REWRITE_BYTES,
    semconv.REWRITE_ERRORS,
)
_COUNTERS: Final = {
    metric.name.removeprefix(_PREFIX): NamedCounter(_METER, metric) for metric in _COUNTED
}
_ERRORS: Final = [counter for name, counter in _COUNTERS.items() if name.endswith(".errors")]


class OtelTelemetry:
    """Implements `Telemetry`; counters are named `aquifer.remote.<name>` and split by topic."""

    @contextmanager
    def span(
        self, name: str, topic_id_partition: TopicIdPartition, attributes: Mapping[str, int | str]
    ) -> Iterator[None]:
        named = {f"aquifer.{key}": value for key, value in attributes.items()}
        named |= partition_attributes(topic_id_partition)
        with _TRACER.start_as_current_span(name, outside_routine(), attributes=named) as span:
            try:
                yield
            except AquiferError as error:
                span.set_attribute(semconv.ERROR_REASON.key, error.reason.value)
                raise

    def count(self, name: str, value: int, topic: str) -> None:
        _COUNTERS[name].add(value, topic)
        # The topic's error counters are started at 0, because Prometheus's `increase()` would miss
        # the first error in a series that begins at 1.
        for errors in _ERRORS:
            errors.add(0, topic)

    def end_series(self, topic: str) -> None:
        end_topic_series(topic)


class GaugeSource(Protocol):
    """Data source of the gauges, read from the exporter's thread."""

    def lag_by_topic(self) -> dict[str, CopyLag]:
        """Total lag per topic, with the maximum age."""
        ...

    def task_health(self) -> dict[TaskType, TaskHealth]: ...

    def readers(self) -> tuple[int, int]:
        """Remote reads in progress, and waiting."""
        ...

    def indexes_behind(self) -> int:
        """Partitions whose local remote index lags."""
        ...


_SOURCES: Final[weakref.WeakSet[GaugeSource]] = weakref.WeakSet()


def observe(source: GaugeSource) -> None:
    """Reports a manager in the gauges for its lifetime."""
    _SOURCES.add(source)


def _gauge(
    metric: semconv.Metric, observations: Callable[[GaugeSource], list[Observation]]
) -> None:
    def callback(_options: CallbackOptions) -> Iterable[Observation]:
        return [observation for source in list(_SOURCES) for observation in observations(source)]

    _METER.create_observable_gauge(**metric.arguments, callbacks=[callback])


def _by_topic(source: GaugeSource, value: Callable[[CopyLag], int]) -> list[Observation]:
    return [
        Observation(value(lag), {semconv.TOPIC.key: topic})
        for topic, lag in source.lag_by_topic().items()
    ]


def _by_kind(source: GaugeSource, value: Callable[[TaskHealth], int]) -> list[Observation]:
    return [
        Observation(value(health), {semconv.TASK.key: kind.name.lower()})
        for kind, health in source.task_health().items()
    ]


_gauge(semconv.COPY_LAG_BYTES, lambda source: _by_topic(source, lambda lag: lag.size_bytes))
_gauge(semconv.COPY_LAG_SEGMENTS, lambda source: _by_topic(source, lambda lag: lag.segments))
_gauge(semconv.COPY_LAG_AGE, lambda source: _by_topic(source, lambda lag: lag.age_ms))
_gauge(
    semconv.TASK_SINCE_SUCCESS,
    lambda source: _by_kind(source, lambda health: health.without_success_ms),
)
_gauge(semconv.TASKS_FAILING, lambda source: _by_kind(source, lambda health: health.failing))
_gauge(semconv.READER_ACTIVE, lambda source: [Observation(source.readers()[0])])
_gauge(semconv.READER_PENDING, lambda source: [Observation(source.readers()[1])])
_gauge(semconv.INDEX_BEHIND, lambda source: [Observation(source.indexes_behind())])
