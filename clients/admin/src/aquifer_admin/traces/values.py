"""What the embedded collector says about traces. All text comes from spans, so escape it for display."""

from dataclasses import dataclass
from enum import StrEnum

Value = str | int | float | bool


class Activity(StrEnum):
    """What a trace did with records."""

    PRODUCE = "produce"
    COPY = "copy"
    COLD_FETCH = "cold fetch"
    WAL_READ = "WAL read"
    OTHER = "other"


@dataclass(frozen=True, slots=True, kw_only=True)
class Records:
    """Records of one partition that a span names. Offsets are inclusive; what the span does not say is None."""

    topic: str
    partition: int | None = None
    start_offset: int | None = None
    end_offset: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class TraceSummary:
    """One row of a list of traces.

    Attributes:
        trace_id: 32 hex digits.
        name: of the earliest root span, as is `service`.
        start_ns: since the Unix epoch.
        ok: no span failed.
        records: the first few; those of the topic asked for come first.
    """

    trace_id: str
    name: str
    service: str
    activity: Activity
    start_ns: int
    duration_ms: float
    span_count: int
    ok: bool
    records: tuple[Records, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class SpanRow:
    """One bar of a waterfall.

    Attributes:
        depth: 0 for a span whose parent was not received.
        start_ms: since the start of the trace.
        error: why it failed, if the span says so.
    """

    span_id: str
    depth: int
    name: str
    service: str
    start_ms: float
    duration_ms: float
    ok: bool
    error: str
    attributes: dict[str, Value]


@dataclass(frozen=True, slots=True, kw_only=True)
class TraceDetail:
    """A trace with its spans in tree order, and the number of further spans that are left out."""

    summary: TraceSummary
    spans: tuple[SpanRow, ...]
    omitted_spans: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RelatedTrace:
    """Another trace, and what the two share, as a phrase: "offsets 0 to 499 of orders-0"."""

    summary: TraceSummary
    shared: str
