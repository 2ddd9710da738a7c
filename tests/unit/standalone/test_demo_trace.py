"""The trace that the demo with Apache Kafka waits for."""

from aquifer_rpc.telemetry import semconv
from aquifer_standalone.demo.trace_view import plugin_fetch_trace
from aquifer_standalone.trace_collector import TraceCollector
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

READ, STORE = semconv.PLUGIN_READ_SPAN.name, "s3.get"
FETCH, COPY = (semconv.PLUGIN_SPAN.name.format(operation=name) for name in ("fetch", "copy"))


async def test_it_is_a_read_whose_fetch_reaches_the_store():
    collector, request = TraceCollector(), ExportTraceServiceRequest()
    spans = request.resource_spans.add().scope_spans.add().spans
    for trace, names in enumerate(((READ, FETCH, STORE), (READ, FETCH), (COPY, STORE)), 1):
        for depth, name in enumerate(names):
            spans.add(
                trace_id=bytes([trace]) * 16,
                span_id=bytes([depth + 1]) * 8,
                parent_span_id=bytes([depth]) * 8 if depth else b"",
                name=name,
            )
    await collector.Export(request, None)

    found = await plugin_fetch_trace(collector)

    assert [span.name for _, span in found.walk()] == [READ, FETCH, STORE]
