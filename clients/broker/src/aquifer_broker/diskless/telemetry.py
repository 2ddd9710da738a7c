"""Metrics and the tracer of diskless topics."""

from typing import Final

from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics, trace

TRACER: Final = trace.get_tracer("aquifer_broker")
_METER: Final = metrics.get_meter("aquifer_broker")

PUTS: Final = _METER.create_counter(**semconv.DISKLESS_PUTS.arguments)
PUT_BYTES: Final = _METER.create_counter(**semconv.DISKLESS_PUT_BYTES.arguments)
COMMIT_REQUESTS: Final = _METER.create_counter(**semconv.DISKLESS_COMMIT_REQUESTS.arguments)
COMMIT_BYTES: Final = _METER.create_counter(**semconv.DISKLESS_COMMIT_BYTES.arguments)
FAILED_BATCHES: Final = _METER.create_counter(**semconv.DISKLESS_FAILED_BATCHES.arguments)
READ_ERRORS: Final = _METER.create_counter(**semconv.DISKLESS_READ_ERRORS.arguments)
BEHIND_TIME: Final = _METER.create_counter(**semconv.DISKLESS_BEHIND_TIME.arguments)
BUFFER_BYTES: Final = _METER.create_gauge(**semconv.DISKLESS_BUFFER_BYTES.arguments)
CACHE_BYTES: Final = _METER.create_gauge(**semconv.DISKLESS_CACHE_BYTES.arguments)
_DURATION: Final = _METER.create_histogram(**semconv.DISKLESS_DURATION.arguments)


def record_stage(stage: str, seconds: float) -> None:
    """Records the duration of `gather`, `put` or `commit`."""
    _DURATION.record(seconds, {semconv.DISKLESS_STAGE.key: stage})
