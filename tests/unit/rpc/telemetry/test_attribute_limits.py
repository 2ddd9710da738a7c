"""Limits on the attributes of spans and counters."""

from aquifer_core.bounds.text import METRIC_TOPICS, SPAN_ATTRIBUTE
from aquifer_rpc.settings import TelemetrySettings
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.setup import _tracer_provider
from aquifer_rpc.telemetry.topic_labels import TopicLabels
from opentelemetry.sdk.resources import Resource


def test_span_attributes_are_cut():
    tracer = _tracer_provider(TelemetrySettings(), [], Resource.get_empty()).get_tracer("unit")
    span = tracer.start_span("read", attributes={"name": "x" * 100_000})
    assert span.attributes["name"] == "x" * SPAN_ATTRIBUTE.most


def test_topics_past_the_limit_share_one_series():
    labels = TopicLabels()
    names = {labels[f"t{number}"][semconv.TOPIC.key] for number in range(METRIC_TOPICS.most + 9)}
    assert len(names) == METRIC_TOPICS.most + 1
    assert labels["t0"] == {semconv.TOPIC.key: "t0"}
    assert labels["new"] == {semconv.TOPIC.key: "(other)"}
