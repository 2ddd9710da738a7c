"""Renders a distributed trace as a tree."""

from aquifer_rpc.telemetry import semconv
from rich.markup import escape
from rich.tree import Tree

from aquifer_standalone.trace_collector import Span, Trace, TraceCollector

_SHOWN_ATTRIBUTES = ("aquifer.topic", "aquifer.partition", "aquifer.fetch_offset", "aquifer.bytes")
_STORE_SPANS = ("s3.", "gcs.", "azure.")
_PLUGIN_FETCH = semconv.PLUGIN_SPAN.name.format(operation="fetch")
_MAX_STATEMENT = 60
_DEADLINE_S = 60.0


async def cold_fetch_trace(collector: TraceCollector) -> Trace:
    """A consumer's fetch that the manager planned and storage read from the object store.

    Raises:
        TimeoutError: none was received in time.
    """
    return await collector.wait_for(_is_whole_cold_fetch, _DEADLINE_S)


async def plugin_fetch_trace(collector: TraceCollector) -> Trace:
    """A read of a segment by the plugin in a broker of Apache Kafka, through storage to the object store.

    Raises:
        TimeoutError: none was received in time.
    """
    return await collector.wait_for(_is_plugin_fetch, _DEADLINE_S)


def _is_plugin_fetch(trace: Trace) -> bool:
    names = {span.name for span in trace.spans.values()}
    reaches_store = any(name.startswith(_STORE_SPANS) for name in names)
    return reaches_store and _PLUGIN_FETCH in names and len(trace.roots()) == 1


def _is_whole_cold_fetch(trace: Trace) -> bool:
    if [root.name for root in trace.roots()] != ["remote read"]:
        return False
    reaches_store = any(span.name.startswith(_STORE_SPANS) for span in trace.spans.values())
    return reaches_store and "aquifer-manager" in trace.services()


def trace_tree(trace: Trace) -> Tree:
    """The spans of a trace with their services and durations, indented as they called each other."""
    top = Tree("[bold]trace of one cold fetch")
    nodes: dict[int, Tree] = {-1: top}
    for depth, span in trace.walk():
        nodes[depth] = nodes[depth - 1].add(_label(span))
    return top


def _label(span: Span) -> str:
    """Returns a span's line in the tree: its service, name, duration, main attributes and SQL statement."""
    shown = " ".join(
        f"{key.rpartition('.')[2]}={span.attributes[key]}"
        for key in _SHOWN_ATTRIBUTES
        if key in span.attributes
    )
    statement = str(span.attributes.get("db.statement", ""))
    statement = " ".join(statement.split())[:_MAX_STATEMENT]
    details = " ".join(part for part in (shown, statement) if part)
    mark = "" if span.ok else " [red]failed[/]"
    return (
        f"[cyan]{escape(span.service)}[/] {escape(span.name)}{mark} [dim]{span.duration_ms:.1f} "
        f"ms {escape(details)}[/]"
    )
