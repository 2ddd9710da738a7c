"""Span and metrics of a client call."""

import asyncio
import time
from typing import Final, Self

from aquifer_core.errors import AquiferError
from grpc import StatusCode
from opentelemetry import metrics, trace
from opentelemetry.trace import SpanKind

from aquifer_rpc.errors import code_of
from aquifer_rpc.request_context import is_routine, outgoing_metadata
from aquifer_rpc.telemetry import semconv

_TRACER: Final = trace.get_tracer("aquifer_rpc")
_METER: Final = metrics.get_meter("aquifer_rpc")
_DURATION: Final = _METER.create_histogram(**semconv.CLIENT_DURATION.arguments)
_RETRIES: Final = _METER.create_counter(**semconv.CLIENT_RETRIES.arguments)


class CallRecord:
    """Context manager that records the telemetry of one call, across its attempts.

    The span is not made current: an async generator would leak it into its consumer.
    """

    def __init__(self, method: str) -> None:
        service, _, name = method.strip("/").partition("/")
        self._method = method
        self._span = _TRACER.start_span(
            f"{service}/{name}",
            kind=SpanKind.CLIENT,
            attributes={
                semconv.RPC_SYSTEM_NAME.key: "grpc",
                semconv.RPC_SYSTEM.key: "grpc",
                semconv.RPC_SERVICE.key: service,
                semconv.RPC_METHOD.key: name,
            },
        )
        self.metadata: Final = tuple(outgoing_metadata(self._span))
        self._started_s = time.perf_counter()
        self._expected_error: AquiferError | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, exc: BaseException | None, _traceback: object) -> None:
        """Records the call's duration and ends its span.

        The span is marked as failed unless the call succeeded, was cancelled, or raised
        `_expected_error`, which only means that the service has not started yet.
        """
        code = _code(exc)
        _DURATION.record(
            time.perf_counter() - self._started_s,
            {semconv.RPC_METHOD.key: self._method, semconv.RPC_CODE_NAME.key: code.name},
        )
        if self._span.is_recording():
            self._span.set_attribute(semconv.RPC_STATUS.key, code.name)
            self._span.set_attribute(semconv.RPC_CODE.key, code.value[0])
            if isinstance(exc, AquiferError):
                self._span.set_attribute(semconv.ERROR_REASON.key, exc.reason.value)
            if (
                code not in (StatusCode.OK, StatusCode.CANCELLED)
                and exc is not self._expected_error
            ):
                self._span.set_status(trace.StatusCode.ERROR, code.name)
        self._span.end()

    def attempting(self, target: str) -> None:
        """Records the address of the current attempt."""
        self._span.set_attribute(semconv.ENDPOINT.key, target)

    def awaiting_start(self, error: AquiferError) -> None:
        """Notes that `error` only means that the service has not started yet.

        This matters only for a routine call, such as a heartbeat, whose span is exported only if it
        fails. Such a call will be repeated, so the error does not mark its span as failed.
        """
        if is_routine(self._span):
            self._expected_error = error

    def retrying(self, error: AquiferError, attempt: int, pause_s: float) -> None:
        """Counts a retry, and adds it to the span as an event."""
        _RETRIES.add(
            1, {semconv.RPC_METHOD.key: self._method, semconv.ERROR_REASON.key: error.reason.value}
        )
        self._span.add_event(
            "retry",
            {
                semconv.ATTEMPT.key: attempt,
                semconv.ERROR_REASON.key: error.reason.value,
                "aquifer.pause_s": pause_s,
            },
        )


def _code(exc: BaseException | None) -> StatusCode:
    if exc is None:
        return StatusCode.OK
    if isinstance(exc, asyncio.CancelledError | GeneratorExit):
        return StatusCode.CANCELLED
    return code_of(exc)
