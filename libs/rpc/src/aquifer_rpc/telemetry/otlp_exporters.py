"""OTLP exporters that reconnect when their TLS files change."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import grpc
from opentelemetry.exporter.otlp.proto.grpc.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.metrics.export import MetricExporter, MetricExportResult, MetricsData
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SpanExporter, SpanExportResult

from aquifer_rpc.telemetry.variables import Destination, otlp_name, variable
from aquifer_rpc.tls.credentials import client_credentials
from aquifer_rpc.tls.files import TlsFiles

_INTERVAL_S: Final = 5.0
# Collectors reject messages above 4 MiB; a histogram point is about 400 bytes.
_MAX_POINTS: Final = 4_000


def span_exporter(to: Destination) -> SpanExporter:
    """Creates an OTLP span exporter for gRPC or HTTP.

    The exporter reads the `OTEL_*` variables for headers and compression itself. A gRPC exporter
    with TLS files is recreated when the files change.

    Raises:
        InvalidConfigurationError: A TLS file is unreadable, or the files do not match.
    """
    files = _files(to)  # For HTTP, this only validates the TLS files.
    if not to.is_grpc:
        from opentelemetry.exporter.otlp.proto.http import trace_exporter  # noqa: PLC0415 - slow

        return trace_exporter.OTLPSpanExporter(endpoint=to.url, timeout=to.timeout_s)

    def make(credentials: grpc.ChannelCredentials | None) -> SpanExporter:
        return OTLPSpanExporter(
            endpoint=to.url, insecure=_is_plain(to), credentials=credentials, timeout=to.timeout_s
        )

    return make(None) if files is None else _Spans(_Renewed(make, files))


def metric_exporter(to: Destination) -> MetricExporter:
    """Creates an OTLP metric exporter for gRPC or HTTP.

    The exporter reads the `OTEL_*` variables for headers and compression itself. A gRPC exporter
    with TLS files is recreated when the files change.

    Raises:
        InvalidConfigurationError: A TLS file is unreadable, or the files do not match.
    """
    files = _files(to)  # For HTTP, this only validates the TLS files.
    if not to.is_grpc:
        from opentelemetry.exporter.otlp.proto.http import metric_exporter  # noqa: PLC0415 - slow

        return metric_exporter.OTLPMetricExporter(endpoint=to.url, timeout=to.timeout_s)

    def make(credentials: grpc.ChannelCredentials | None) -> MetricExporter:
        return OTLPMetricExporter(
            endpoint=to.url,
            insecure=_is_plain(to),
            credentials=credentials,
            timeout=to.timeout_s,
            max_export_batch_size=_MAX_POINTS,
        )

    return make(None) if files is None else _Metrics(_Renewed(make, files))


def _is_plain(to: Destination) -> bool:
    return to.url.startswith("http://")


def _files(to: Destination) -> TlsFiles | None:
    """Returns the TLS files that the `OTEL_*` variables name, or None for plaintext or if none is set."""

    def path_of(option: str) -> Path | None:
        value = variable(otlp_name(to.signal, option))
        return Path(value) if value else None

    authorities = path_of("CERTIFICATE")
    certificates = path_of("CLIENT_CERTIFICATE")
    key = path_of("CLIENT_KEY")
    if _is_plain(to) or not (authorities or certificates or key):
        return None
    return TlsFiles(
        authorities=authorities, certificates=certificates, key=key, interval_s=_INTERVAL_S
    )


class _Renewed[E: SpanExporter | MetricExporter]:
    """An exporter that is recreated when the TLS files change. Not thread-safe."""

    def __init__(
        self, make: Callable[[grpc.ChannelCredentials | None], E], files: TlsFiles
    ) -> None:
        self._make = make
        self._files = files
        self._material = files.material
        self.newest: E = make(client_credentials(self._material))

    def current(self) -> E:
        """Returns the exporter, after replacing it if the TLS files have changed."""
        material = self._files.current()
        if material is not self._material:
            former, self.newest = self.newest, self._make(client_credentials(material))
            self._material = material
            former.shutdown()
        return self.newest


class _Spans(SpanExporter):
    def __init__(self, renewed: _Renewed[SpanExporter]) -> None:
        self._renewed = renewed

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        return self._renewed.current().export(spans)

    def shutdown(self) -> None:
        self._renewed.newest.shutdown()

    def force_flush(self, timeout_millis: int = 30_000) -> bool:
        return self._renewed.newest.force_flush(timeout_millis)


class _Metrics(MetricExporter):
    def __init__(self, renewed: _Renewed[MetricExporter]) -> None:
        # The reader takes these from the outermost exporter, and the SDK has no public accessor.
        inner = renewed.newest
        super().__init__(inner._preferred_temporality, inner._preferred_aggregation)
        self._renewed = renewed

    def export(
        self, metrics_data: MetricsData, timeout_millis: float = 10_000, **kwargs: Any
    ) -> MetricExportResult:
        return self._renewed.current().export(metrics_data, timeout_millis, **kwargs)

    def shutdown(self, timeout_millis: float = 30_000, **kwargs: Any) -> None:
        self._renewed.newest.shutdown(timeout_millis, **kwargs)

    def force_flush(self, timeout_millis: float = 10_000) -> bool:
        return self._renewed.newest.force_flush(timeout_millis)
