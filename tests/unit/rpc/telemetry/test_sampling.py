"""Which spans a process exports."""

import asyncio
from contextlib import suppress

import pytest
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.request_context import incoming_trace, outgoing_metadata, sampled_trace_id
from aquifer_rpc.settings import TelemetrySettings
from aquifer_rpc.telemetry.sampling import SamplingRule, foreground, outside_routine
from aquifer_rpc.telemetry.setup import _tracer_provider
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode
from structlog.testing import capture_logs

ROUTINE = {"aquifer.routine": True}


class Process:
    def __init__(self, **settings):
        self._exporter = InMemorySpanExporter()
        self._provider = _tracer_provider(
            TelemetrySettings(**settings), [self._exporter], Resource.get_empty()
        )
        self.span = self._provider.get_tracer("unit").start_as_current_span

    def call(self, name, *, fails=False):
        """A client span, and the server's span below it."""
        with suppress(OSError), self.span(name, kind=SpanKind.CLIENT) as client:
            caller = incoming_trace(dict(outgoing_metadata(client)))
            with self.span(f"serve {name}", caller, SpanKind.SERVER):
                pass
            if fails:
                raise OSError("refused")

    def exported(self):
        self._provider.shutdown()
        return {span.name: span for span in self._exporter.get_finished_spans()}


@pytest.fixture(autouse=True)
def _no_variables(monkeypatch):
    monkeypatch.delenv("OTEL_TRACES_SAMPLER", raising=False)
    monkeypatch.delenv("OTEL_TRACES_SAMPLER_ARG", raising=False)


async def test_a_loop_exports_its_failures_and_its_work_but_not_its_polls():
    process, ran = Process(), asyncio.Event()

    async def body():
        process.call("poll")
        process.call("failed poll", fails=True)
        with process.span("work"):
            process.call("step")
        ran.set()

    with foreground():
        process.call("request")
        async with SupervisedLoop("unit", body, interval_s=60):
            await ran.wait()

    spans = process.exported()
    assert set(spans) == {"request", "serve request", "failed poll", "work", "step", "serve step"}
    failed = spans["failed poll"]
    assert (failed.status.status_code, dict(failed.attributes)) == (StatusCode.ERROR, ROUTINE)
    assert [event.name for event in failed.events] == ["exception"]


def test_a_health_check_is_traced_only_as_part_of_a_callers_trace():
    process = Process()
    with foreground():
        with process.span("grpc.health.v1.Health/Watch", kind=SpanKind.SERVER):
            pass
        with process.span("status"), process.span("grpc.health.v1.Health/Check"):
            pass
    assert set(process.exported()) == {"status", "grpc.health.v1.Health/Check"}


def test_work_found_by_a_routine_check_starts_a_trace():
    process = Process()
    with process.span("check", attributes=ROUTINE):
        process.call("list")
        assert sampled_trace_id() == ""
        with process.span("copy", outside_routine()), process.span("part", outside_routine()):
            trace_id = sampled_trace_id()
    spans = process.exported()
    assert set(spans) == {"copy", "part"}
    assert spans["copy"].parent is None
    assert {f"{span.context.trace_id:032x}" for span in spans.values()} == {trace_id}


def test_a_failed_check_is_exported_with_the_call_that_failed():
    process = Process()
    with suppress(OSError), process.span("check", attributes=ROUTINE):
        process.call("list")
        process.call("describe", fails=True)
        raise OSError("refused")
    spans = process.exported()
    assert set(spans) == {"check", "describe"}
    assert spans["describe"].parent.span_id == spans["check"].context.span_id


def test_the_ratio_applies_to_failures_and_only_once_to_produces():
    process = Process(sample_ratio=1e-15)
    process.call("poll", fails=True)
    with process.span("work"):
        process.call("step")
    with process.span("produce"):
        process.call("put")
    assert set(process.exported()) == {"produce", "put", "serve put"}


def test_always_on_traces_routine_work(monkeypatch):
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", "always_on")
    process = Process()
    process.call("poll")
    assert set(process.exported()) == {"poll", "serve poll"}


@pytest.mark.parametrize(
    ("name", "argument", "rule", "warnings"),
    [
        ("", "0.5", SamplingRule(is_default=True), 0),
        ("parentbased_always_on", "", SamplingRule(), 0),
        (" ParentBased_Always_Off", "", SamplingRule(ratio=0), 0),
        ("parentbased_traceidratio", "0.25", SamplingRule(ratio=0.25), 0),
        ("traceidratio", "0", SamplingRule(ratio=0, follows_parent=False), 0),
        ("parentbased_traceidratio", "25%", SamplingRule(), 1),
        ("parentbased_traceidratio", "nan", SamplingRule(), 1),
        ("parentbased_traceidratio", "2", SamplingRule(), 1),
        ("sometimes", "", SamplingRule(is_default=True), 1),
    ],
)
def test_variables_choose_the_rule(monkeypatch, name, argument, rule, warnings):
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", name)
    monkeypatch.setenv("OTEL_TRACES_SAMPLER_ARG", argument)
    with capture_logs() as logs:
        assert SamplingRule.of(TelemetrySettings()) == rule
    assert [line["event"] for line in logs] == ["otel_variable_ignored"] * warnings
    assert SamplingRule.of(TelemetrySettings(sample_ratio=1)) == SamplingRule()
