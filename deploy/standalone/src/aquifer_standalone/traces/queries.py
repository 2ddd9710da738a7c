"""Answers the trace queries of `aquifer_admin.traces` from the collector's `TraceStore`.

A `KeptTrace` is a stored trace with what its spans name. Its *activity* is what it did with
records, such as a produce or a segment copy. Its *extents* are the topics, partitions and inclusive
offset ranges that its spans name, and its *objects* are the segments and WAL files that they name.
"""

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
    """Builds the query service, for a `grpc.aio` server.

    If there are token files, the caller must have one of their tokens. Each call then carries a
    *proof*, which is a digest of the token.
    """

    def serve[Req, Res](
        query: Query[Req, Res], answer: Callable[[TraceStore, Req], Res]
    ) -> tuple[str, Any]:
        """Returns the query's method name, and a handler that checks the proof and answers."""

        async def call(
            message: tuple[str, Req], context: grpc.aio.ServicerContext[Any, Any]
        ) -> Res:
            """Answers a request. If tokens are required, it first checks the caller's proof."""
            proof, request = message
            valid_proofs = (protocol.proof_of(file).encode() for file in token_files)
            if token_files and not any(
                hmac.compare_digest(proof.encode(), valid) for valid in valid_proofs
            ):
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
    """Returns summaries of the newest traces that match the search, newest first."""
    matches = (kept for kept in store if _matches(kept, search))
    limit = min(max(search.limit, 0), protocol.MAX_RESULTS)
    return [_summary(kept, search.topic) for kept in _newest_of_each_activity(matches, limit)]


def _matches(kept: KeptTrace, search: Search) -> bool:
    """Returns whether a trace passes each filter that the search sets."""
    if search.activity is not None and search.activity != kept.activity:
        return False
    if search.failed_only and kept.ok:
        return False
    if search.topic is None:
        return True
    return any(extent.records.topic == search.topic for extent in kept.extents)


def _detail(store: TraceStore, trace_id: str) -> list[values.TraceDetail]:
    """Returns a trace's summary and its spans, depth first.

    The list has one item, or none if the trace is unknown.
    Spans past `_MAX_DETAIL_BYTES` are left out, and counted in `omitted_spans`.
    """
    if (kept := store.get(trace_id.lower())) is None:
        return []
    rows, size_bytes = [], 0
    for depth, span in kept.trace.walk():
        # Estimate the row's size as JSON. An escaped character takes up to 1.5 times as many bytes
        # in JSON as in `ascii`: `\u0001` instead of `\x01`.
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
    """Returns the traces that share offsets, an object or a span link with a trace, oldest first.

    Returns an empty list if the trace is unknown.
    """
    if (queried := store.get(trace_id.lower())) is None:
        return []
    extents_by_partition: defaultdict[tuple[str, int | None], list[Extent]] = defaultdict(list)
    for extent in queried.extents:
        extents_by_partition[extent.records.topic, extent.records.partition].append(extent)

    def shared_with(other: KeptTrace) -> str:
        """Describes one thing that the other trace shares with the queried one; empty if none."""
        for theirs in other.extents:
            for ours in extents_by_partition.get(
                (theirs.records.topic, theirs.records.partition), ()
            ):
                if overlap := _overlap(ours, theirs):
                    return overlap
        if objects := queried.objects & other.objects:
            return min(objects)
        is_linked = (
            queried.linked_ids & other.trace.spans.keys()
            or other.linked_ids & queried.trace.spans.keys()
        )
        return "a span link" if is_linked else ""

    # Related trace -> a description of what it shares with the queried trace.
    shared = {
        kept: description
        for kept in store
        if kept is not queried and (description := shared_with(kept))
    }
    # Each summary lists the records of the queried trace's first topic first.
    topic = next((extent.records.topic for extent in queried.extents), None)
    return [
        values.RelatedTrace(summary=_summary(kept, topic), shared=shared[kept])
        for kept in reversed(_newest_of_each_activity(shared, _MAX_RELATED))
    ]


def _overlap(one: Extent, other: Extent) -> str:
    """Describes the offsets that two extents of one partition have in common; empty if none.

    Extents with different topic ids, or with unknown offsets, have none in common.
    """
    if one.topic_id and other.topic_id and one.topic_id != other.topic_id:
        return ""
    a, b = one.records, other.records
    if a.start_offset is None or a.end_offset is None:
        return ""
    if b.start_offset is None or b.end_offset is None:
        return ""
    first, last = max(a.start_offset, b.start_offset), min(a.end_offset, b.end_offset)
    if first > last:
        return ""
    offsets = f"offset {first}" if first == last else f"offsets {first} to {last}"
    return f"{offsets} of {a.topic}-{a.partition}"


def _newest_of_each_activity(traces: Iterable[KeptTrace], limit: int) -> list[KeptTrace]:
    """Chooses up to `limit` traces, and returns them newest first.

    A frequent activity, such as producing, should not crowd out the others. So it chooses the
    newest trace of every activity, then the second newest of every activity, and so on.
    """
    newest_first = sorted(traces, key=lambda kept: -kept.start_ns)
    count_by_activity: Counter[values.Activity] = Counter()
    rank_in_activity = {}  # 0 for an activity's newest trace, 1 for its second newest, ...
    for kept in newest_first:
        rank_in_activity[kept] = count_by_activity[kept.activity]
        count_by_activity[kept.activity] += 1
    by_rank = sorted(newest_first, key=lambda kept: rank_in_activity[kept])
    chosen = set(by_rank[:limit])
    return [kept for kept in newest_first if kept in chosen]


def _summary(kept: KeptTrace, topic: str | None = None) -> values.TraceSummary:
    """Summarizes a trace under the name of its earliest root span, listing `topic`'s records first."""
    spans = kept.trace.spans.values()
    # A trace has no root if its spans' parents form a cycle. Any span then names the trace.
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
    """Returns up to `_MAX_RECORDS` of the record ranges that a trace names, those of `topic` first.

    A span may name just a topic, a topic and a partition, or also offsets. A vague entry is left
    out if a more precise one exists: "orders" is dropped in favour of "orders, partition 3".
    """
    named = [extent.records for extent in kept.extents]
    topics_with_partition = {records.topic for records in named if records.partition is not None}
    partitions_with_offsets = {
        (records.topic, records.partition) for records in named if records.start_offset is not None
    }
    most_precise: list[values.Records] = []
    for records in named:
        if records.partition is None and records.topic in topics_with_partition:
            continue
        partition = (records.topic, records.partition)
        if records.start_offset is None and partition in partitions_with_offsets:
            continue
        most_precise.append(records)
    # False sorts before True, which puts the records of `topic` first.
    most_precise.sort(
        key=lambda e: (e.topic != topic, e.topic, e.partition or 0, e.start_offset or 0)
    )
    return tuple(most_precise[:_MAX_RECORDS])
