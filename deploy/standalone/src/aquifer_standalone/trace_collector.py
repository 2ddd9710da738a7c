"""A small OTLP receiver on loopback, to show and to check traces and counters without a telemetry back end."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

import grpc
from aquifer_admin.traces.values import Value
from aquifer_core.bounds.text import COLLECTED_SERIES
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2 as metrics_pb
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2_grpc as metrics_rpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as pb
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc as rpc

from aquifer_standalone.traces.queries import query_handler
from aquifer_standalone.traces.spans import Span, Trace, attributes_of, span_of
from aquifer_standalone.traces.store import TraceStore

__all__ = ["Attributes", "Span", "Trace", "TraceCollector", "Value"]

_GRACE_S = 1.0


Attributes = frozenset[tuple[str, Value]]


class _Counters(metrics_rpc.MetricsServiceServicer):
    """Keeps the last value of every cumulative sum, by name, service instance and attributes."""

    def __init__(self) -> None:
        self.values: OrderedDict[tuple[str, str, Attributes], float] = OrderedDict()

    async def Export(  # noqa: N802 - the RPC's name
        self, request: metrics_pb.ExportMetricsServiceRequest, context: object
    ) -> metrics_pb.ExportMetricsServiceResponse:
        """Stores the latest value of each sum, and drops the least recently updated series beyond the limit."""
        for resource in request.resource_metrics:
            instance = str(
                attributes_of(resource.resource.attributes).get("service.instance.id", "")
            )
            for scope in resource.scope_metrics:
                for metric in scope.metrics:
                    for point in metric.sum.data_points:
                        key = (
                            metric.name,
                            instance,
                            frozenset(attributes_of(point.attributes).items()),
                        )
                        # A point sets only one of these two fields, and the other reads as 0.
                        self.values[key] = point.as_int or point.as_double
                        self.values.move_to_end(key)
        while len(self.values) > COLLECTED_SERIES.most:
            self.values.popitem(last=False)
        return metrics_pb.ExportMetricsServiceResponse()


class TraceCollector(rpc.TraceServiceServicer):
    """Receives spans and metrics over OTLP/gRPC and keeps the last traces and counters in memory.

    An async context manager; `endpoint` is known inside it. The same port answers the queries of
    `aquifer_admin.traces`. With `token_files`, a query needs the token in one of those files.
    """

    def __init__(self, port: int = 0, token_files: Sequence[Path] = ()) -> None:
        self._token_files = token_files
        self._store = TraceStore()
        self._counters = _Counters()
        self._wanted_port = port
        self._server: grpc.aio.Server | None = None
        self.endpoint = ""

    async def __aenter__(self) -> Self:
        self._server = grpc.aio.server(
            handlers=[query_handler(self._store, self._token_files)],
            options=[
                # By default, two collectors on one port would each get a part of the spans.
                ("grpc.so_reuseport", 0),
                # The console's idle connection pings more often than gRPC allows by default.
                ("grpc.http2.max_ping_strikes", 0),
            ],
        )
        rpc.add_TraceServiceServicer_to_server(self, self._server)  # type: ignore[no-untyped-call]
        metrics_rpc.add_MetricsServiceServicer_to_server(self._counters, self._server)  # type: ignore[no-untyped-call]
        address = f"127.0.0.1:{self._wanted_port}"
        try:
            port = self._server.add_insecure_port(address)
        except RuntimeError:
            raise OSError(
                f"the trace collector cannot listen on {address}; stop the process that uses this port"
            ) from None
        await self._server.start()
        self.endpoint = f"http://127.0.0.1:{port}"
        return self

    async def __aexit__(self, *_exc: object) -> None:
        if self._server is not None:
            await self._server.stop(_GRACE_S)

    async def Export(  # noqa: N802 - the RPC's name
        self, request: pb.ExportTraceServiceRequest, context: object
    ) -> pb.ExportTraceServiceResponse:
        """Keeps the spans of one export."""
        for resource in request.resource_spans:
            service = str(attributes_of(resource.resource.attributes).get("service.name", ""))
            for scope in resource.scope_spans:
                for message in scope.spans:
                    self._store.add(span_of(service, message))
        return pb.ExportTraceServiceResponse()

    def traces(self) -> list[Trace]:
        """Every trace kept, oldest first."""
        return [kept.trace for kept in self._store]

    def counters(self, name: str) -> dict[Attributes, float]:
        """Values of a counter received so far by its attributes, over all processes."""
        totals: dict[Attributes, float] = {}
        for (metric, _, attributes), value in self._counters.values.items():
            if metric == name:
                totals[attributes] = totals.get(attributes, 0) + value
        return totals

    async def wait_for(self, wanted: Callable[[Trace], bool], timeout_s: float = 15.0) -> Trace:
        """The newest trace that `wanted` accepts, waiting for late spans.

        Raises:
            TimeoutError: none arrived in time.
        """
        async with asyncio.timeout(timeout_s):
            while True:
                for trace in reversed(self.traces()):
                    if wanted(trace):
                        return trace
                await asyncio.sleep(0.1)
