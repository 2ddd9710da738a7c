"""Configures the OpenTelemetry SDK.

Code that creates spans or metrics imports `opentelemetry.trace` and `opentelemetry.metrics` (the
API), which is a cheap no-op until `telemetry` has installed providers.
"""

import os
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from importlib.metadata import entry_points

import structlog
from aquifer_core import __version__
from aquifer_core.bounds.text import SPAN_ATTRIBUTE
from opentelemetry import metrics, trace
from opentelemetry.propagators.composite import CompositePropagator
from opentelemetry.sdk.metrics import Histogram, MeterProvider
from opentelemetry.sdk.metrics.export import ConsoleMetricExporter, MetricExporter
from opentelemetry.sdk.metrics.view import ExplicitBucketHistogramAggregation, View
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import SpanLimits, TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SpanExporter

from aquifer_rpc.request_context import use_propagator
from aquifer_rpc.settings import TelemetrySettings
from aquifer_rpc.telemetry import sampling, semconv, variables
from aquifer_rpc.telemetry.ended_series import ForgettingReader
from aquifer_rpc.telemetry.otlp_exporters import metric_exporter, span_exporter
from aquifer_rpc.telemetry.zeroes import start_at_zero

logger = structlog.get_logger(__name__)


_MAX_BATCH_SPANS = 512
_SPAN_DELAY_MS = 1000


@contextmanager
def telemetry(
    settings: TelemetrySettings, service_name: str, attributes: Mapping[str, str] | None = None
) -> Iterator[None]:
    """Exports traces and metrics while the context is open; does nothing without an endpoint.

    OpenTelemetry providers are global and can be set only once, so enter this once, outermost. On
    exit it flushes traces and then metrics, each within `export_timeout_s`. `attributes` are added to the resource.

    Raises:
        InvalidConfigurationError: the endpoint is invalid, or one of its TLS files cannot be read.
    """
    _configure_propagators()
    with ExitStack() as stack:
        timeout_s = settings.export_timeout_s
        span_exporters = _exporters(settings, "TRACES", span_exporter, ConsoleSpanExporter)
        metric_exporters = _exporters(settings, "METRICS", metric_exporter, ConsoleMetricExporter)
        if metric_exporters:
            meters = _meter_provider(
                settings, metric_exporters, _resource(settings, service_name, attributes)
            )
            metrics.set_meter_provider(meters)
            meters.get_meter("aquifer_rpc").create_observable_gauge(
                **semconv.PROCESS_UP.arguments, callbacks=[lambda _: [metrics.Observation(1)]]
            )
            start_at_zero()  # Makes the error counters appear as 0 before their first error.
            stack.callback(
                _run_with_timeout, lambda: meters.shutdown(timeout_s * 1000), timeout_s, "metrics"
            )
        if span_exporters:
            traces = _tracer_provider(
                settings, span_exporters, _resource(settings, service_name, attributes)
            )
            trace.set_tracer_provider(traces)
            stack.callback(_run_with_timeout, traces.shutdown, timeout_s, "traces")
            # The main task's calls are traced, unlike the routine calls of background loops.
            stack.enter_context(sampling.foreground())
        yield


def exports_metrics() -> bool:
    """Whether anything collects this process's metrics, so that costly ones are worth measuring."""
    return isinstance(metrics.get_meter_provider(), MeterProvider)


def instance_id_in_environment() -> str:
    """The `service.instance.id` of OTEL_RESOURCE_ATTRIBUTES, or an empty string."""
    return str(OTELResourceDetector().detect().attributes.get("service.instance.id", ""))


def _configure_propagators() -> None:
    """Sets the formats for passing traces on from `OTEL_PROPAGATORS`, skipping any that is not installed.

    `opentelemetry.propagate` is not used, because importing it fails if the variable names a
    format that is not installed. The name `none` selects no format, which turns propagation off.
    """
    requested = variables.variable("OTEL_PROPAGATORS").lower().replace(",", " ").split()
    if not requested:
        return
    installed = entry_points(group="opentelemetry_propagator")
    unknown = set(requested) - installed.names - {"none"}
    if unknown:
        variables.ignore("OTEL_PROPAGATORS", ", ".join([*sorted(installed.names), "none"]))
    propagators = [
        installed[name].load()() for name in dict.fromkeys(requested) if name in installed.names
    ]
    if propagators or "none" in requested:
        use_propagator(CompositePropagator(propagators))


def _exporters[E](
    settings: TelemetrySettings,
    signal: variables.Signal,
    otlp: Callable[[variables.Destination], E],
    console: Callable[[], E],
) -> list[E]:
    """Creates a signal's configured exporters, with the factories `otlp` and `console`."""
    requested = variables.exporters(settings, signal)
    exporters = [console()] if "console" in requested else []
    if "otlp" in requested and (destination := variables.destination(settings, signal)):
        exporters.append(otlp(destination))
    return exporters


def _resource(
    settings: TelemetrySettings, service_name: str, more: Mapping[str, str] | None = None
) -> Resource:
    """Returns the attributes that identify this process in its telemetry.

    `more` overrides the defaults, the `OTEL_*` variables override `more`, and the setting
    `instance_id` overrides them all.
    """
    attributes = {
        "service.name": service_name,
        "service.namespace": "aquifer",
        "service.version": __version__,
        "service.instance.id": f"{socket.gethostname()}-{os.getpid()}",
        **(more or {}),
        **OTELResourceDetector().detect().attributes,
    }
    if settings.instance_id:
        attributes["service.instance.id"] = settings.instance_id
    return Resource.create(attributes)


def _tracer_provider(
    settings: TelemetrySettings, exporters: list[SpanExporter], resource: Resource
) -> TracerProvider:
    max_attribute_length = variables.number(
        "OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT", SPAN_ATTRIBUTE.most
    )
    provider = TracerProvider(
        resource=resource,
        sampler=sampling.WorkSampler(sampling.SamplingRule.of(settings)),
        shutdown_on_exit=False,
        span_limits=SpanLimits(max_attribute_length=int(max_attribute_length)),
    )
    queue_size = variables.setting(settings, "max_queue_spans", "OTEL_BSP_MAX_QUEUE_SIZE")
    batch_size = variables.number("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", _MAX_BATCH_SPANS)
    delay_ms = variables.number("OTEL_BSP_SCHEDULE_DELAY", _SPAN_DELAY_MS)
    timeout_ms = variables.setting(
        settings, "export_timeout_s", "OTEL_BSP_EXPORT_TIMEOUT", scale=1000
    )
    for exporter in exporters:
        provider.add_span_processor(
            sampling.FailureKeepingProcessor(
                exporter,
                max_queue_size=int(queue_size),
                schedule_delay_millis=delay_ms,
                max_export_batch_size=int(min(batch_size, queue_size)),
                export_timeout_millis=timeout_ms,
            )
        )
    return provider


def _meter_provider(
    settings: TelemetrySettings, exporters: list[MetricExporter], resource: Resource
) -> MeterProvider:
    interval_ms = variables.setting(
        settings, "metrics_interval_s", "OTEL_METRIC_EXPORT_INTERVAL", scale=1000
    )
    timeout_ms = variables.setting(
        settings, "export_timeout_s", "OTEL_METRIC_EXPORT_TIMEOUT", scale=1000
    )
    readers = [ForgettingReader(exporter, interval_ms, timeout_ms) for exporter in exporters]
    # The SDK's default buckets suit milliseconds: the first ends at 5. These span 1 ms to 500 s.
    buckets_s = [step * 10**power / 1000 for power in range(6) for step in (1, 2.5, 5)]
    durations = View(
        instrument_type=Histogram,
        instrument_unit="s",
        aggregation=ExplicitBucketHistogramAggregation(buckets_s),
    )
    provider = MeterProvider(
        resource=resource, metric_readers=readers, views=[durations], shutdown_on_exit=False
    )
    for reader in readers:
        reader.provider = provider  # Lets the reader free the provider's state of ended series.
    return provider


def _run_with_timeout(action: Callable[[], None], timeout_s: float, what: str) -> None:
    """Runs a provider's shutdown in a thread, and waits for at most `timeout_s`.

    The SDK's own shutdown may wait for half a minute when the collector is unavailable.
    """
    thread = threading.Thread(target=action, name=f"telemetry-{what}", daemon=True)
    thread.start()
    thread.join(timeout_s)
    if thread.is_alive():
        logger.warning("telemetry_not_flushed", what=what, timeout_s=timeout_s)
