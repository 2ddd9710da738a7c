"""Records requests to an object store: span, counters, log."""

import math
import time
from collections import Counter
from typing import Final, Self

import structlog
from aquifer_core.errors import (
    AquiferError,
    ConcurrentUpdateError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics, trace

from aquifer_storage.adapters.open_writes import OpenWrites

logger = structlog.get_logger(__name__)

_TRACER: Final = trace.get_tracer("aquifer_storage")
_METER: Final = metrics.get_meter("aquifer_storage")
_ERROR_OUTCOMES: Final = ("unavailable", "failed")
# The writes that a store answers promptly. Completing a multipart upload may take it minutes.
_PROMPT_WRITES: Final = ("put_object", "create_upload", "upload_part")

_REQUESTS: Final = _METER.create_counter(**semconv.OBJECT_STORE_REQUESTS.arguments)
_BYTES: Final = _METER.create_counter(**semconv.OBJECT_STORE_BYTES.arguments)
_DURATION: Final = _METER.create_histogram(**semconv.OBJECT_STORE_DURATION.arguments)


class RequestTotals:
    """Request counters of an object store since it was opened.

    Attributes:
        requests: number of requests by operation, retries included.
        last_answer_s: when the store last served a request, by `time.monotonic`.
        writes: the writes in flight, from which a stalled store is noticed.
    """

    def __init__(self, store: str) -> None:
        self.store = store
        self.requests: Counter[str] = Counter()
        self.last_answer_s = -math.inf
        self.writes = OpenWrites(time.monotonic)

    def record(
        self, operation: str, key: str, *, attempt: int = 1, body_bytes: int = 0
    ) -> RequestRecord:
        """Return the context of one request."""
        return RequestRecord(self, operation, key, attempt, body_bytes)


class RequestRecord:
    """A context manager that records one request in a span, the metrics and the store's totals.

    The span is a child of the current one. Writes that the store should answer promptly are also
    tracked in `totals.writes`, to notice a stall.
    """

    def __init__(
        self, totals: RequestTotals, operation: str, key: str, attempt: int, body_bytes: int
    ) -> None:
        self._totals = totals
        self._body_bytes = body_bytes
        self._operation = operation
        self._key = key
        self._attempt = attempt
        self._bytes = 0
        self._start_s = 0.0
        self._span = _TRACER.start_span(
            f"{totals.store}.{operation}",
            kind=trace.SpanKind.CLIENT,
            attributes={semconv.OBJECT_KEY.key: key, semconv.ATTEMPT.key: attempt},
        )

    def sent(self, size_bytes: int) -> None:
        """Count bytes of an object that were sent."""
        if not size_bytes:
            return
        self._bytes += size_bytes
        _BYTES.add(size_bytes, self._attributes(semconv.DIRECTION, "sent"))

    def received(self, size_bytes: int) -> None:
        """Count bytes of an object that were received."""
        if not size_bytes:
            return
        self._bytes += size_bytes
        _BYTES.add(size_bytes, self._attributes(semconv.DIRECTION, "received"))

    def __enter__(self) -> Self:
        self._start_s = time.perf_counter()
        if not self._totals.requests[self._operation]:
            # With an operation's first request, its error counters are created at zero. A metrics
            # query can then see the first error as an increase.
            operation = self._attributes(semconv.OPERATION, self._operation)
            for outcome in _ERROR_OUTCOMES:
                _REQUESTS.add(0, {**operation, semconv.OUTCOME.key: outcome})
        self._totals.requests[self._operation] += 1
        if self._operation in _PROMPT_WRITES:
            self._totals.writes.begin(self, self._body_bytes)
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        """Records the request's outcome and duration, logs a failure, and ends the span."""
        outcome = _outcome(error)
        if self._operation in _PROMPT_WRITES:
            self._totals.writes.end(self, is_answered=outcome not in ("unavailable", "cancelled"))
        if outcome in ("ok", "not_found"):
            self._totals.last_answer_s = time.monotonic()
        operation = self._attributes(semconv.OPERATION, self._operation)
        _REQUESTS.add(1, {**operation, semconv.OUTCOME.key: outcome})
        _DURATION.record(time.perf_counter() - self._start_s, operation)
        self._span.set_attributes({semconv.BYTES.key: self._bytes, semconv.OUTCOME.key: outcome})
        if outcome in _ERROR_OUTCOMES:
            self._span.set_status(trace.StatusCode.ERROR, repr(error))
            logger.warning(
                "object_store_request_failed",
                store=self._totals.store,
                operation=self._operation,
                key=self._key,
                attempt=self._attempt,
                error=repr(error),
            )
        self._span.end()

    def _attributes(self, attribute: semconv.Attribute, value: str) -> dict[str, str]:
        return {semconv.OBJECT_STORE.key: self._totals.store, attribute.key: value}


def _outcome(error: BaseException | None) -> str:
    """Returns the metrics' label for a request that ended with `error`, or succeeded (None)."""
    match error:
        case None:
            return "ok"
        case RemoteResourceNotFoundError():
            return "not_found"
        case UnavailableError():
            return "unavailable"
        case ConcurrentUpdateError():
            return "refused"
        case AquiferError() | Exception():
            return "failed"
        case _:
            return "cancelled"
