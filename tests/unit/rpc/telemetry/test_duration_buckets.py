"""Duration histograms resolve the latencies that the dashboard plots."""

import io
import json

from aquifer_rpc.settings import TelemetrySettings
from aquifer_rpc.telemetry.setup import _meter_provider
from opentelemetry.sdk.metrics.export import ConsoleMetricExporter
from opentelemetry.sdk.resources import Resource


def test_milliseconds_and_seconds_fall_into_different_buckets():
    out = io.StringIO()
    exporters = [ConsoleMetricExporter(out=out)]
    provider = _meter_provider(TelemetrySettings(metrics_interval_s=3600), exporters, Resource({}))
    histogram = provider.get_meter("test").create_histogram("duration", unit="s")
    for seconds in (0.002, 0.02, 0.04, 0.2, 2, 20):
        histogram.record(seconds)
    provider.shutdown()
    scopes = json.loads(out.getvalue())["resource_metrics"][0]["scope_metrics"]
    (metric,) = (m for scope in scopes for m in scope["metrics"] if m["name"] == "duration")
    assert max(metric["data"]["data_points"][0]["bucket_counts"]) == 1
