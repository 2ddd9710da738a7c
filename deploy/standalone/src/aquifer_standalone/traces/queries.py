"""Answers the queries of `aquifer_admin.traces`."""

import hmac
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final

import grpc
from aquifer_admin.traces import protocol, values
from aquifer_admin.traces.protocol import Query, Search

from aquifer_standalone.traces.store import Extent, KeptTrace, TraceStore

_MAX_RECORDS: Final = 8
_MAX_RELATED: Final = 50
# Leaves room in gRPC's default limit of 4 MiB.
_MAX_DETAIL_BYTES: Final = 3 << 20
_ROW_BYTES: Final = 256


def query_handler(store: TraceStore, token_files: Sequence[Path]) -> grpc.GenericRpcHandler:
    """The query service, for a `grpc.aio` server. If there are token files, a caller needs one of them."""

    def serve[Req, Res](
        query: Query[Req, Res], answer: Callable[[TraceStore, Req], Res]
    ) -> tuple[str, Any]:
        async def call(
            message: tuple[str, Req], context: grpc.aio.ServicerContext[Any, Any]
        ) -> Res:
            proof, request = message
            known = (protocol.proof_of(file).encode() for file in token_files)
            if token_files and not any(hmac.compare_digest(proof.encode(), own) for own in known):
                await context.abort(
                    grpc.StatusCode.UNAUTHENTICATED,
                    "the traces of a secured cluster need its viewer's or operator's token file",
                )
            return answer(store, request)

        return query.name, grpc.unary_unary_rpc_method_handler(
            call, query.request.validate_json, query.response.dump_json
        )

    methods = (
        serve(protocol.RECENT, _recent),
        serve(protocol.TRACE, _detail),
        serve(protocol.RELATED, _related),
    )
    return grpc.method_handlers_generic_handler(protocol.SERVICE, dict(methods))


def _recent(store: TraceStore, search: Search) -> list[values.TraceSummary]:
    matches = (
        kept
        for kept in store
        if search.activity in (None, kept.activity)
        and not (search.failed_only and kept.ok)
        and (search.topic is None or any(e.records.topic == search.topic for e in kept.extents))
    )
    limit = min(max(search.limit, 0), protocol.MAX_RESULTS)
    return [_summary(kept, search.topic) for kept in _newest_of_each_activity(matches, limit)]


def _detail(store: TraceStore, trace_id: str) -> list[values.TraceDetail]:
    if (kept := store.get(trace_id.lower())) is None:
        return []
    rows, size_bytes = [], 0
    for depth, span in kept.trace.walk():
        size_bytes += _ROW_BYTES + len(ascii((span.name, span.error, span.attributes))) * 3 // 2
        if size_bytes > _MAX_DETAIL_BYTES:
            break
        rows.append(
            values.SpanRow(
                span_id=span.span_id,
                depth=depth,
                name=span.name,
                service=span.service,
                start_ms=(span.start_ns - kept.start_ns) / 1e6,
                duration_ms=span.duration_ms,
                ok=span.ok,
                error=span.error,
                attributes=span.attributes,
            )
        )
    omitted = kept.omitted_spans + len(kept.trace.spans) - len(rows)
    return [values.TraceDetail(summary=_summary(kept), spans=tuple(rows), omitted_spans=omitted)]


def _related(store: TraceStore, trace_id: str) -> list[values.RelatedTrace]:
    if (own := store.get(trace_id.lower())) is None:
        return []
    extents: defaultdict[tuple[str, int | None], list[Extent]] = defaultdict(list)
    for extent in own.extents:
        extents[extent.records.topic, extent.records.partition].append(extent)

    def shared_with(other: KeptTrace) -> str:
        for theirs in other.extents:
            for ours in extents.get((theirs.records.topic, theirs.records.partition), ()):
                if overlap := _overlap(ours, theirs):
                    return overlap
        if objects := own.objects & other.objects:
            return min(objects)
        is_linked = (
            own.linked_ids & other.trace.spans.keys() or other.linked_ids & own.trace.spans.keys()
        )
        return "a span link" if is_linked else ""

    shared = {kept: what for kept in store if kept is not own and (what := shared_with(kept))}
    topic = next((extent.records.topic for extent in own.extents), None)
    return [
        values.RelatedTrace(summary=_summary(kept, topic), shared=shared[kept])
        for kept in reversed(_newest_of_each_activity(shared, _MAX_RELATED))
    ]


def _overlap(one: Extent, other: Extent) -> str:
    if one.topic_id and other.topic_id and one.topic_id != other.topic_id:
        return ""
    a, b = one.records, other.records
    if a.start_offset is None or a.end_offset is None:
        return ""
    if b.start_offset is None or b.end_offset is None:
        return ""
    first, last = max(a.start_offset, b.start_offset), min(a.end_offset, b.end_offset)
    offsets = f"offset {first}" if first == last else f"offsets {first} to {last}"
    return f"{offsets} of {a.topic}-{a.partition}" if first <= last else ""


def _newest_of_each_activity(traces: Iterable[KeptTrace], limit: int) -> list[KeptTrace]:
    """Returns up to `limit` traces, newest first, taking them from the activities in turn."""
    newest = sorted(traces, key=lambda kept: -kept.start_ns)
    seen: Counter[values.Activity] = Counter()
    turns = {}
    for kept in newest:
        turns[kept] = seen[kept.activity]
        seen[kept.activity] += 1
    chosen = set(sorted(newest, key=turns.__getitem__)[:limit])
    return [kept for kept in newest if kept in chosen]


def _summary(kept: KeptTrace, topic: str | None = None) -> values.TraceSummary:
    spans = kept.trace.spans.values()
    # Spans that name each other as parents leave no root.
    first = next(iter(kept.trace.roots() or spans))
    return values.TraceSummary(
        trace_id=kept.trace_id,
        name=first.name,
        service=first.service,
        activity=kept.activity,
        start_ns=kept.start_ns,
        duration_ms=(max(span.end_ns for span in spans) - kept.start_ns) / 1e6,
        span_count=len(spans) + kept.omitted_spans,
        ok=kept.ok,
        records=_records(kept, topic),
    )


def _records(kept: KeptTrace, topic: str | None) -> tuple[values.Records, ...]:
    """Leaves out a bare topic or partition that another span describes better."""
    named = [extent.records for extent in kept.extents]
    topics = {records.topic for records in named if records.partition is not None}
    partitions = {
        (records.topic, records.partition) for records in named if records.start_offset is not None
    }
    best = [
        records
        for records in named
        if not (records.partition is None and records.topic in topics)
        and not (records.start_offset is None and (records.topic, records.partition) in partitions)
    ]
    best.sort(key=lambda e: (e.topic != topic, e.topic, e.partition or 0, e.start_offset or 0))
    return tuple(best[:_MAX_RECORDS])
