"""The standard OTEL_* variables, and the precedence of Aquifer's settings."""

import asyncio
import os
import sys

import pytest
from aquifer_rpc.settings import ServiceSettings, TelemetrySettings, load_settings
from aquifer_rpc.telemetry import variables
from fixtures.http_stub import http_stub

OTLP = "OTEL_EXPORTER_OTLP_"
SENDER = """
from aquifer_rpc.settings import ServiceSettings, load_settings
from aquifer_rpc.telemetry.setup import telemetry
from opentelemetry import metrics, trace

with telemetry(load_settings(ServiceSettings, "AQUIFER_T_").telemetry, "sender"):
    with trace.get_tracer("t").start_as_current_span("sent"):
        metrics.get_meter("t").create_counter("sent").add(1)
"""


async def send(**given):
    environment = os.environ | given | {"AQUIFER_T_TELEMETRY__EXPORT_TIMEOUT_S": "60"}
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", SENDER, env=environment)
    assert await process.wait() == 0


async def test_variables_choose_endpoint_name_and_sampler(otlp_collector):
    await send(
        OTEL_EXPORTER_OTLP_ENDPOINT=otlp_collector.endpoint,
        OTEL_SERVICE_NAME="east",
        OTEL_TRACES_SAMPLER="always_off",
        OTEL_PROPAGATORS="tracecontext,b3",
    )
    assert {point.service for point in otlp_collector.points} == {"east"}
    assert not otlp_collector.spans


async def test_our_settings_win_even_at_their_default_value(otlp_collector):
    await send(
        AQUIFER_T_TELEMETRY__OTLP_ENDPOINT=otlp_collector.endpoint,
        AQUIFER_T_TELEMETRY__SAMPLE_RATIO="1.0",
        OTEL_EXPORTER_OTLP_PROTOCOL="http/protobuf",
        OTEL_TRACES_SAMPLER="always_off",
        OTEL_RESOURCE_ATTRIBUTES="service.instance.id=pod-1",
    )
    assert [(span.service, span.instance) for span in otlp_collector.spans] == [("sender", "pod-1")]


async def test_http_export_with_headers():
    with http_stub(lambda request: (200, "")) as (url, requests):
        await send(
            OTEL_EXPORTER_OTLP_ENDPOINT=f"{url}/base/",
            OTEL_EXPORTER_OTLP_METRICS_ENDPOINT=f"{url}/exact",
            OTEL_EXPORTER_OTLP_PROTOCOL="http/protobuf",
            OTEL_EXPORTER_OTLP_HEADERS="tenant=a%20b",
        )
    assert {(each.path, each.headers["tenant"]) for each in requests} == {
        ("/base/v1/traces", "a b"),
        ("/exact", "a b"),
    }


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, set()),
        ({f"{OTLP}ENDPOINT": ""}, set()),
        ({f"{OTLP}METRICS_ENDPOINT": "http://c"}, set()),
        ({f"{OTLP}TRACES_ENDPOINT": "http://c"}, {"otlp"}),
        ({f"{OTLP}ENDPOINT": "http://c", "OTEL_SDK_DISABLED": "TRUE"}, set()),
        ({f"{OTLP}ENDPOINT": "http://c", "OTEL_TRACES_EXPORTER": "none"}, set()),
        ({"OTEL_TRACES_EXPORTER": "Console, otlp"}, {"console", "otlp"}),
    ],
)
def test_choice_of_exporters(monkeypatch, given, expected):
    for name, value in given.items():
        monkeypatch.setenv(name, value)
    assert variables.exporters(TelemetrySettings(), "TRACES") == expected


@pytest.mark.parametrize(("value", "seconds"), [("2500", 2.5), ("soon", 5), ("-1", 5)])
def test_the_timeout_is_in_milliseconds(monkeypatch, value, seconds):
    monkeypatch.setenv(f"{OTLP}TIMEOUT", value)
    settings = load_settings(ServiceSettings, "AQUIFER_T_").telemetry
    assert variables.destination(settings, "TRACES").timeout_s == seconds
