"""Continues the traces of requests into the write of their journal round, which a background loop makes."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final, cast

from aquifer_rpc.telemetry import semconv
from opentelemetry import trace

_TRACER: Final = trace.get_tracer("aquifer_coordinator")


class RoundSpans:
    """Implements `RoundTracing`. A round without a sampled request gets no span of its own, so it is routine."""

    def current_request(self) -> trace.Span | None:
        span = trace.get_current_span()
        return span if span.get_span_context().trace_flags.sampled else None

    @contextmanager
    def writing(self, requests: Sequence[object]) -> Iterator[None]:
        """Opens a span for writing the round that `requests`, which are spans, are waiting for.

        The span is a child of the first request, and is linked with the others in both directions.
        """
        if not requests:
            yield
            return
        first, *others = cast(Sequence[trace.Span], requests)
        with _TRACER.start_as_current_span(
            semconv.COORDINATOR_ROUND_SPAN.name,
            context=trace.set_span_in_context(first),
            links=[trace.Link(other.get_span_context()) for other in others],
        ) as span:
            # The span of a request that timed out has ended, and cannot take a link.
            for other in filter(lambda other: other.is_recording(), others):
                other.add_link(span.get_span_context())
            yield
