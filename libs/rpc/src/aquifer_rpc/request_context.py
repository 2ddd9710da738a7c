"""Request id and trace context propagation within a process."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from typing import Final

from aquifer_core.cluster_metadata.database_position import RECOVERY_HEADER
from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.propagators.textmap import TextMapPropagator
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from aquifer_rpc.context_variables import set_within

REQUEST_ID_KEY: Final = "x-request-id"
AUDITED_KEY: Final = "aquifer-audited"
_AUDITED: Final[ContextVar[bool]] = ContextVar("aquifer_audited", default=False)
REQUEST_ID: Final[ContextVar[str]] = ContextVar("aquifer_request_id", default="")
_RECOVERING: Final[ContextVar[bool]] = ContextVar("aquifer_recovering", default=False)

_W3C: Final = TraceContextTextMapPropagator()
_propagator: TextMapPropagator = _W3C
_LEGAL_ID = re.compile(r"[!-~]{1,128}")


def new_request_id() -> str:
    """A random id of 32 hex digits."""
    return os.urandom(16).hex()


def incoming_request_id(metadata: Mapping[str, str]) -> str:
    """The caller's request id; a new one when it is missing or not printable ASCII of at most 128 characters."""
    given = metadata.get(REQUEST_ID_KEY, "")
    return given if _LEGAL_ID.fullmatch(given) else new_request_id()


def text_metadata(metadata: Iterable[tuple[str, str | bytes]] | None) -> dict[str, str]:
    """The text pairs of call metadata; keys are lower case already."""
    return {key: value for key, value in metadata or () if isinstance(value, str)}


def incoming_trace(metadata: Mapping[str, str]) -> Context:
    """The W3C trace context of the caller, empty when there is none."""
    if _propagator is _W3C and "traceparent" not in metadata:
        return Context()
    return _propagator.extract(metadata, context=Context())


def outgoing_metadata(span: trace.Span) -> list[tuple[str, str]]:
    """Returns the headers for a call: its span's trace context, and the current or a new request id.

    Within a `despite_outdated_database` or `audited_by_caller` block, a header tells the server so.
    """
    carrier: dict[str, str] = {REQUEST_ID_KEY: REQUEST_ID.get() or new_request_id()}
    # Without a span, the default (W3C) propagator has nothing to add, so the call is skipped.
    if _propagator is not _W3C or span is not trace.INVALID_SPAN:
        _propagator.inject(carrier, context=trace.set_span_in_context(span))
    if _RECOVERING.get():
        carrier[RECOVERY_HEADER] = "true"
    if _AUDITED.get():
        carrier[AUDITED_KEY] = "true"
    return list(carrier.items())


def audited_by_caller() -> AbstractContextManager[None]:
    """Marks the calls in the block as audited by this broker, so that the server does not list their changes again."""
    return set_within(_AUDITED, True)


def is_recovering() -> bool:
    """Whether a `despite_outdated_database` block is running."""
    return _RECOVERING.get()


def despite_outdated_database() -> AbstractContextManager[None]:
    """Asks servers to serve the calls in the block even from a database that has lost commits.

    Use it only for diagnosis and repair.
    """
    return set_within(_RECOVERING, True)


@contextmanager
def untraced() -> Iterator[None]:
    """Keeps the calls in the block from being sampled, in this process or at their servers.

    This is for a client that polls and exports no traces itself.
    """
    # The calls inherit "not sampled" from a made-up parent span. An id of 0 would be invalid.
    trace_id = int.from_bytes(os.urandom(16)) | 1
    unsampled = trace.NonRecordingSpan(trace.SpanContext(trace_id, span_id=1, is_remote=False))
    with trace.use_span(unsampled):
        yield


def is_routine(span: trace.Span) -> bool:
    """Whether a span is exported only if it fails; see `telemetry.sampling`."""
    return span.is_recording() and not span.get_span_context().trace_flags.sampled


def current_trace_id() -> str:
    """Hex trace id of the current span, empty when there is none."""
    context = trace.get_current_span().get_span_context()
    return trace.format_trace_id(context.trace_id) if context.is_valid else ""


def sampled_trace_id() -> str:
    """Returns the current span's trace id in hex, or "" if there is none or it is not exported."""
    is_sampled = trace.get_current_span().get_span_context().trace_flags.sampled
    return current_trace_id() if is_sampled else ""


def use_propagator(propagator: TextMapPropagator) -> None:
    """Replace W3C Trace Context as the format in which this process passes traces on."""
    global _propagator  # noqa: PLW0603 - process-wide, like OpenTelemetry's providers
    _propagator = propagator
