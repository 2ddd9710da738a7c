"""Limits on the attributes of spans."""

from aquifer_core.bounds.text import SPAN_ATTRIBUTE
from aquifer_rpc.settings import TelemetrySettings
from aquifer_rpc.telemetry.setup import _tracer_provider
from opentelemetry.sdk.resources import Resource


def test_span_attributes_are_cut():
    tracer = _tracer_provider(TelemetrySettings(), [], Resource.get_empty()).get_tracer("unit")
    span = tracer.start_span("read", attributes={"name": "x" * 100_000})
    assert span.attributes["name"] == "x" * SPAN_ATTRIBUTE.most
