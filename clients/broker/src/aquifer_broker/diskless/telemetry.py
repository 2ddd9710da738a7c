"""Metrics and the tracer of diskless topics."""

from typing import Final

from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics, trace

TRACER: Final = trace.get_tracer("aquifer_broker")
_METER: Final = metrics.get_meter("aquifer_broker")


def _described(metric: semconv.Metric) -> tuple[str, str, str]:
    return metric.name, metric.unit, metric.doc


PUTS: Final = _METER.create_counter(*_described(semconv.DISKLESS_PUTS))
PUT_BYTES: Final = _METER.create_counter(*_described(semconv.DISKLESS_PUT_BYTES))
COMMIT_REQUESTS: Final = _METER.create_counter(*_described(semconv.DISKLESS_COMMIT_REQUESTS))
COMMIT_BYTES: Final = _METER.create_counter(*_described(semconv.DISKLESS_COMMIT_BYTES))
FAILED_BATCHES: Final = _METER.create_counter(*_described(semconv.DISKLESS_FAILED_BATCHES))
READ_ERRORS: Final = _METER.create_counter(*_described(semconv.DISKLESS_READ_ERRORS))
BUFFER_BYTES: Final = _METER.create_gauge(*_described(semconv.DISKLESS_BUFFER_BYTES))
CACHE_BYTES: Final = _METER.create_gauge(*_described(semconv.DISKLESS_CACHE_BYTES))
_DURATION: Final = _METER.create_histogram(*_described(semconv.DISKLESS_DURATION))


def record_stage(stage: str, seconds: float) -> None:
    """Records the duration of `gather`, `put` or `commit`."""
    _DURATION.record(seconds, {semconv.DISKLESS_STAGE.key: stage})
