"""Keeps recent traces within a memory budget, with what is needed to search them.

A trace's *activity* is what it did with records, such as a produce or a segment copy.
"""

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from aquifer_admin.traces.values import Activity, Records
from aquifer_core.bounds.text import COLLECTED_SPANS, COLLECTOR_MEMORY
from aquifer_rpc.telemetry import semconv

from aquifer_standalone.traces.spans import Span, Trace

# A trace may have spans of several activities: a copy of a diskless segment also reads WAL files.
# It then has the activity that comes first in `Activity`.
_ACTIVITIES: Final = {
    semconv.PRODUCE_SPAN.name: Activity.PRODUCE,
    semconv.DISKLESS_PRODUCE_SPAN.name: Activity.PRODUCE,
    semconv.COPY_SEGMENT_SPAN.name: Activity.COPY,
    semconv.REMOTE_READ_SPAN.name: Activity.COLD_FETCH,
    semconv.DISKLESS_READ_SPAN.name: Activity.WAL_READ,
    semconv.PLUGIN_SPAN.name.format(operation="copy"): Activity.COPY,
    semconv.PLUGIN_SPAN.name.format(operation="fetch"): Activity.COLD_FETCH,
}
_RANKS: Final = {activity: rank for rank, activity in enumerate(Activity)}
_OBJECTS: Final = {semconv.SEGMENT_ID.key: "segment", semconv.WAL_FILE.key: "WAL file"}
# Upper estimates of what CPython needs beside the text itself.
_TRACE_BYTES: Final = 1300
_SPAN_BYTES: Final = 800
_ITEM_BYTES: Final = 180


class Extent(NamedTuple):
    """The records that a span names, with their topic's id.

    The id, which is empty if unknown, tells the topic from an earlier one of the same name.
    """

    records: Records
    topic_id: str


@dataclass(slots=True, eq=False)
class KeptTrace:
    """A stored trace, with what its spans name.

    Attributes:
        extents: The records that its spans name, as an ordered set.
        objects: The segments and WAL files that its spans name, as phrases such as "segment ID".
        linked_ids: The ids of the spans that its spans link to.
        omitted_spans: The number of spans that were dropped because the trace was full.
        size_bytes: An estimate of the memory that it takes.
    """

    trace_id: str
    start_ns: int
    trace: Trace = field(default_factory=Trace)
    activity: Activity = Activity.OTHER
    ok: bool = True
    extents: dict[Extent, None] = field(default_factory=dict)
    objects: set[str] = field(default_factory=set)
    linked_ids: set[str] = field(default_factory=set)
    omitted_spans: int = 0
    size_bytes: int = _TRACE_BYTES

    def add(self, span: Span) -> None:
        """Adds a span, and updates the trace's activity, links, objects and extents from it.

        A span that was received before is ignored. A span past the limit of `COLLECTED_SPANS` is
        only counted, but can still mark the trace as failed.
        """
        spans = self.trace.spans
        if span.span_id in spans:
            return
        self.ok = self.ok and span.ok
        # One place is reserved for the root, which ends last and would otherwise be left out.
        is_root = not span.parent_id
        max_spans = COLLECTED_SPANS.most if is_root else COLLECTED_SPANS.most - 1
        is_full = len(spans) >= max_spans
        if is_full:
            self.omitted_spans += 1
            return
        spans[span.span_id] = span
        self.size_bytes += _size_bytes(span)
        self.start_ns = min(self.start_ns, span.start_ns)
        # If spans have different activities, the trace takes the one listed first in `Activity`.
        activity = _ACTIVITIES.get(span.name, Activity.OTHER)
        self.activity = min(self.activity, activity, key=_RANKS.__getitem__)
        self.linked_ids.update(span.linked_ids)
        attributes = span.attributes
        self.objects.update(
            f"{noun} {attributes[key]}" for key, noun in _OBJECTS.items() if key in attributes
        )
        if isinstance(topic := attributes.get(semconv.TOPIC.key), str):
            records = Records(
                topic=topic,
                partition=_integer(span, semconv.PARTITION),
                start_offset=_integer(span, semconv.START_OFFSET),
                end_offset=_integer(span, semconv.END_OFFSET),
            )
            topic_id = str(attributes.get(semconv.TOPIC_ID.key, ""))
            self.extents[Extent(records, topic_id)] = None  # Adds to the ordered set.


class TraceStore:
    """Keeps recent traces within `max_bytes` of memory.

    When full, it picks the activity that uses the most memory, and drops that activity's least
    recently updated trace. Frequent produce traces thus do not displace those of segment copies.
    """

    def __init__(self, max_bytes: int = COLLECTOR_MEMORY.most) -> None:
        self._max_bytes = max_bytes
        self._traces: dict[str, KeptTrace] = {}
        # Each activity's trace ids as an ordered set, the least recently updated first.
        self._ids_by_activity: dict[Activity, OrderedDict[str, None]] = {
            activity: OrderedDict() for activity in Activity
        }
        self._bytes = dict.fromkeys(Activity, 0)  # The memory that each activity's traces take.

    def __iter__(self) -> Iterator[KeptTrace]:
        """In order of arrival."""
        return iter(self._traces.values())

    def get(self, trace_id: str) -> KeptTrace | None:
        """The trace with that id."""
        return self._traces.get(trace_id)

    def add(self, span: Span) -> None:
        """Adds a span to its trace, and then drops traces until the store is within its budget."""
        if (kept := self._traces.get(span.trace_id)) is None:
            kept = self._traces[span.trace_id] = KeptTrace(span.trace_id, span.start_ns)
        else:
            # The span may change the trace's activity and size, so the trace leaves its activity's
            # accounts here and is entered again below.
            self._remove_from_activity(kept)
        kept.add(span)
        self._ids_by_activity[kept.activity][kept.trace_id] = None
        self._bytes[kept.activity] += kept.size_bytes
        while sum(self._bytes.values()) > self._max_bytes:
            largest_activity = max(self._bytes, key=self._bytes.__getitem__)
            stalest_id = next(iter(self._ids_by_activity[largest_activity]))
            self._remove_from_activity(self._traces.pop(stalest_id))

    def _remove_from_activity(self, kept: KeptTrace) -> None:
        del self._ids_by_activity[kept.activity][kept.trace_id]
        self._bytes[kept.activity] -= kept.size_bytes


def _integer(span: Span, attribute: semconv.Attribute) -> int | None:
    value = span.attributes.get(attribute.key)
    return value if type(value) is int else None


def _size_bytes(span: Span) -> int:
    values = (value for value in span.attributes.values() if isinstance(value, str))
    text = "".join((span.name, span.error, *span.attributes, *values, *span.linked_ids))
    items = len(span.attributes) + len(span.linked_ids)
    return _SPAN_BYTES + _ITEM_BYTES * items + len(text) * (1 if text.isascii() else 4)
