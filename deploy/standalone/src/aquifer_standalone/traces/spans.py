"""Spans and traces, as received over OTLP."""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from aquifer_admin.traces.values import Value
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue
from opentelemetry.proto.trace.v1.trace_pb2 import Span as SpanMessage

_OTLP_STATUS_ERROR: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Span:
    """A finished span."""

    trace_id: str
    span_id: str
    parent_id: str
    name: str
    service: str
    kind: str
    start_ns: int
    end_ns: int
    attributes: dict[str, Value]
    ok: bool
    linked_ids: tuple[str, ...] = ()
    error: str = ""

    @property
    def duration_ms(self) -> float:
        return (self.end_ns - self.start_ns) / 1e6


@dataclass(slots=True)
class Trace:
    """The spans of one trace received so far."""

    spans: dict[str, Span] = field(default_factory=dict)

    def roots(self) -> list[Span]:
        """Spans whose parent was not received, earliest first."""
        roots = [span for span in self.spans.values() if span.parent_id not in self.spans]
        return sorted(roots, key=lambda span: span.start_ns)

    def children(self, parent: Span) -> list[Span]:
        """Direct children, earliest first."""
        children = [span for span in self.spans.values() if span.parent_id == parent.span_id]
        return sorted(children, key=lambda span: span.start_ns)

    def walk(self) -> Iterator[tuple[int, Span]]:
        """Yields each span with its depth, depth first. Siblings come in the order of their start."""
        children = defaultdict(list)
        for span in sorted(self.spans.values(), key=lambda span: span.start_ns):
            children[span.parent_id].append(span)
        # `pending` is a stack. Siblings are pushed in reverse, so the earliest is popped first.
        pending = [(0, root) for root in reversed(self.roots())]
        while pending:
            depth, span = pending.pop()
            yield depth, span
            pending += ((depth + 1, child) for child in reversed(children[span.span_id]))

    def edges(self) -> set[tuple[str, str]]:
        """Returns a (caller, callee) pair of services for each span whose parent is in another service."""
        return {
            (self.spans[span.parent_id].service, span.service)
            for span in self.spans.values()
            if span.parent_id in self.spans and self.spans[span.parent_id].service != span.service
        }

    def services(self) -> set[str]:
        """Names of the services that took part."""
        return {span.service for span in self.spans.values()}


def span_of(service: str, message: SpanMessage) -> Span:
    """Converts an OTLP span message that `service` has sent."""
    return Span(
        trace_id=message.trace_id.hex(),
        span_id=message.span_id.hex(),
        parent_id=message.parent_span_id.hex(),
        name=message.name,
        service=service,
        kind=SpanMessage.SpanKind.Name(message.kind).removeprefix("SPAN_KIND_"),
        start_ns=message.start_time_unix_nano,
        end_ns=message.end_time_unix_nano,
        attributes=attributes_of(message.attributes),
        ok=message.status.code != _OTLP_STATUS_ERROR,
        linked_ids=tuple(link.span_id.hex() for link in message.links),
        error=message.status.message,
    )


def attributes_of(pairs: Iterable[KeyValue]) -> dict[str, Value]:
    """Converts attributes. Arrays, maps and bytes become empty text."""
    return {pair.key: _value(pair.value) for pair in pairs}


def _value(value: AnyValue) -> Value:
    """Converts a scalar attribute value. NaN and infinities become text; other kinds become ""."""
    kind = value.WhichOneof("value")
    if kind == "double_value" and not math.isfinite(value.double_value):
        return str(value.double_value)
    return (
        getattr(value, kind)
        if kind in ("string_value", "int_value", "double_value", "bool_value")
        else ""
    )
