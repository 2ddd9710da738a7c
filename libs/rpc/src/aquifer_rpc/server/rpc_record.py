"""Span, metrics, log line and status of a served RPC."""

import asyncio
import logging
import re
import time
from collections.abc import Mapping
from functools import cache
from typing import Any, Final, NamedTuple, Self

import grpc
import grpc.aio
import structlog
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_HEADER
from aquifer_core.errors import AquiferError, ErrorReason
from grpc import StatusCode
from opentelemetry import context as otel_context
from opentelemetry import metrics, trace
from opentelemetry.trace import SpanKind

from aquifer_rpc import request_context
from aquifer_rpc.errors import STATUS_DETAILS_KEY, to_status
from aquifer_rpc.server.replica_limits import replica_pause_s
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.log_levels import LOG_LEVELS

logger = structlog.get_logger(__name__)

_THRESHOLD: Final = LOG_LEVELS.threshold(__name__)
_TRACER: Final = trace.get_tracer("aquifer_rpc")
_METER: Final = metrics.get_meter("aquifer_rpc")
_DURATION: Final = _METER.create_histogram(**semconv.SERVER_DURATION.arguments)
_IN_FLIGHT: Final = _METER.create_up_down_counter(**semconv.SERVER_IN_FLIGHT.arguments)

_EVENT: Final = re.compile(
    r"(?!.*(Wal|Mirror|HandOvers|AlterPartition))"
    r"(Accept|Activate|Alter|Copy|Create|Delete|Discard|Elect|Empty|Forget|Pause|Reassign"
    r"|Register|Remove|Reset|Restore|Resume|Rewrap|Roll|Run|Stop|Unregister)[A-Z]"
)
"""The RPCs whose success is logged at level info. Heartbeats, polls, reads and the steps of
diskless writes would flood the log.
"""
_LEVELS: Final = {
    StatusCode.INTERNAL: logging.ERROR,
    StatusCode.UNKNOWN: logging.ERROR,
    StatusCode.DATA_LOSS: logging.ERROR,
    StatusCode.UNAVAILABLE: logging.WARNING,
    StatusCode.DEADLINE_EXCEEDED: logging.WARNING,
    StatusCode.RESOURCE_EXHAUSTED: logging.WARNING,
}
_SERVER_FAULTS: Final = frozenset(_LEVELS) - {StatusCode.RESOURCE_EXHAUSTED}


class _Names(NamedTuple):
    """The telemetry values that all calls of a method share.

    Attributes:
        span: The span's name.
        attributes: The span's attributes.
        dimension: The attributes of the metric of calls in flight.
        quiet: Whether a successful call is logged only at level debug.
    """

    span: str
    attributes: Mapping[str, str]
    dimension: Mapping[str, str]
    quiet: bool


@cache
def _names(method: str) -> _Names:
    """Computes a method's span name and attributes. Only registered methods reach this, so the cache is bounded."""
    service, _, name = method.strip("/").partition("/")
    return _Names(
        span=f"{service}/{name}",
        attributes={
            semconv.RPC_SYSTEM_NAME.key: "grpc",
            semconv.RPC_SYSTEM.key: "grpc",
            semconv.RPC_SERVICE.key: service,
            semconv.RPC_METHOD.key: name,
        },
        dimension={semconv.RPC_METHOD.key: method},
        quiet=not _EVENT.match(name),
    )


class RpcRecord:
    """Records the span, metrics and log line of one served RPC. It is a context manager around the handler."""

    def __init__(self, method: str, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        """Adopts the caller's request id and trace for the current task, and starts the span."""
        metadata = request_context.text_metadata(context.invocation_metadata())
        self._method = method
        self._names = _names(method)
        self._peer = context.peer()
        self.code = StatusCode.OK
        self._reason: ErrorReason | None = None
        self._error: BaseException | None = None
        self.request_id = request_context.incoming_request_id(metadata)
        self.claims_read_replica = READ_REPLICA_HEADER in metadata
        context.set_trailing_metadata(((request_context.REQUEST_ID_KEY, self.request_id),))
        request_context.REQUEST_ID.set(self.request_id)
        structlog.contextvars.bind_contextvars(request_id=self.request_id)
        self._span = _TRACER.start_span(
            self._names.span,
            context=request_context.incoming_trace(metadata),
            kind=SpanKind.SERVER,
            attributes={
                **self._names.attributes,
                semconv.REQUEST_ID.key: self.request_id,
                semconv.PEER_ADDRESS.key: self._peer,
            },
        )
        # The span becomes the current one, and `__exit__` undoes that with the token.
        self._token = None
        if self._span is not trace.INVALID_SPAN:
            self._token = otel_context.attach(trace.set_span_in_context(self._span))
        self._started_s = time.perf_counter()

    def __enter__(self) -> Self:
        _IN_FLIGHT.add(1, self._names.dimension)
        return self

    def __exit__(self, *_: object) -> None:
        duration_s = time.perf_counter() - self._started_s
        _IN_FLIGHT.add(-1, self._names.dimension)
        _DURATION.record(
            duration_s,
            {semconv.RPC_METHOD.key: self._method, semconv.RPC_CODE_NAME.key: self.code.name},
        )
        self._log(duration_s)
        self._end_span()
        if self._token is not None:
            otel_context.detach(self._token)

    async def fail(self, error: BaseException, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        """Records an error, and aborts the RPC with the error's status. It never returns normally.

        Raises:
            grpc.aio.AbortError: The status was sent.
            asyncio.CancelledError: No status can be sent, because an earlier message still waits
                for a caller that does not read. gRPC then resets the RPC.
        """
        status = to_status(error, self.request_id)
        self._error = error
        self.code = _code(status.code)
        self._reason = error.reason if isinstance(error, AquiferError) else ErrorReason.INTERNAL
        details = status.SerializeToString()
        trailers = (
            (request_context.REQUEST_ID_KEY, self.request_id),
            (STATUS_DETAILS_KEY, details),
        )
        try:
            await context.abort(self.code, status.message, trailers)
        except grpc.aio.InternalError as failure:
            raise asyncio.CancelledError(str(failure)) from error

    def aborted(self, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        """Records that the handler set a bare status itself (health, reflection)."""
        self.code = _code(context.code())

    def cancelled(self) -> None:
        """Records that the caller disconnected or the server stopped."""
        self.code = StatusCode.CANCELLED

    def _log(self, duration_s: float) -> None:
        """Writes the RPC's log line, at a level that depends on its status code.

        Routine successes, and refusals that only slow a read replica down, are logged at level
        debug.
        """
        level = _LEVELS.get(self.code, logging.INFO)
        is_throttled_read_replica = replica_pause_s(self._error) is not None
        if is_throttled_read_replica or (self.code is StatusCode.OK and self._names.quiet):
            level = logging.DEBUG
        if level < _THRESHOLD.level:
            return
        fields: dict[str, Any] = {
            "method": self._method,
            "code": self.code.name,
            "duration_ms": round(duration_s * 1000, 3),
            "peer": self._peer,
            "request_id": self.request_id,
            "trace_id": request_context.current_trace_id(),
        }
        if self._reason is not None:
            fields["reason"] = self._reason.value
            fields["error"] = str(self._error)
        if self._error is not None and not isinstance(self._error, AquiferError):
            fields["exc_info"] = self._error
        logger.log(level, "rpc_served", **fields)

    def _end_span(self) -> None:
        if self._span.is_recording():
            self._span.set_attribute(semconv.RPC_STATUS.key, self.code.name)
            self._span.set_attribute(semconv.RPC_CODE.key, self.code.value[0])
            if self._reason is not None:
                self._span.set_attribute(semconv.ERROR_REASON.key, self._reason.value)
            if self.code in _SERVER_FAULTS:
                self._span.set_status(trace.StatusCode.ERROR, self.code.name)
            if self._error is not None and not isinstance(self._error, AquiferError):
                self._span.record_exception(self._error)
        self._span.end()


def _code(code: StatusCode | int) -> StatusCode:
    if isinstance(code, StatusCode):
        return code
    return next((known for known in StatusCode if known.value[0] == code), StatusCode.UNKNOWN)
