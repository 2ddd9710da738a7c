"""Generates the reference page of spans, metrics and attributes.

They are declared in `aquifer_rpc.telemetry.semconv` and, for the database pool, in `pool_semconv`.
"""

from typing import Any

from aquifer_metadata.adapters.postgres.engine import pool_semconv
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.semconv import Attribute, InstrumentKind, Metric, Span

from generators.page import MARK, table

_SOURCES = (semconv, pool_semconv)
_UNIT_WORDS = {"s": "seconds", "ms": "milliseconds", "By": "bytes"}

_INTRODUCTION = """# Telemetry

Every process sends traces and metrics over OTLP once it is given a collector's address. Services take
the address from `TELEMETRY__OTLP_ENDPOINT`, and brokers from `aquifer.telemetry.endpoint`. The column
"in Prometheus" shows the name under which the OpenTelemetry collector exports a metric. Each histogram
is exported as three series, whose names add `_bucket`, `_sum` and `_count`.
"""


def telemetry_page() -> str:
    """Returns the page, with a table each for the spans, the metrics and the attributes."""
    spans, metrics, attributes = declared(Span), declared(Metric), declared(Attribute)
    return (
        MARK
        + _INTRODUCTION
        + "\n## Spans\n\n"
        + table(("span", "meaning", "attributes"), map(_span_row, spans))
        + "\n## Metrics\n\n"
        + table(
            ("metric", "in Prometheus", "kind", "unit", "meaning", "split by"),
            map(_metric_row, metrics),
        )
        + "\n## Attributes\n\n"
        + table(
            ("attribute", "meaning"),
            ((f"`{attribute.key}`", attribute.doc) for attribute in attributes),
        )
    )


def declared(kind: type) -> list[Any]:
    """Returns the module-level instances of `kind` in declaration order, each only once."""
    values = [value for source in _SOURCES for value in vars(source).values()]
    found = {id(value): value for value in values if isinstance(value, kind)}
    return list(found.values())


def prometheus_name(metric: Metric) -> str:
    """The name after the collector's Prometheus exporter has added unit and type."""
    tokens = [token for token in metric.name.replace(".", "_").split("_") if token]
    word = _UNIT_WORDS.get(metric.unit, "")
    if word and word not in tokens:
        tokens.append(word)
    if metric.kind is InstrumentKind.COUNTER:
        tokens = [token for token in tokens if token != "total"] + ["total"]
    if metric.unit == "1" and metric.kind is InstrumentKind.GAUGE:
        tokens.append("ratio")
    return "_".join(tokens)


def _span_row(span: Span) -> tuple[str, ...]:
    return (f"`{span.name}`", span.doc, _keys(span.attributes))


def _metric_row(metric: Metric) -> tuple[str, ...]:
    return (
        f"`{metric.name}`",
        f"`{prometheus_name(metric)}`",
        metric.kind.value,
        f"`{metric.unit}`",
        metric.doc,
        _keys(metric.attributes),
    )


def _keys(attributes: tuple[Attribute, ...]) -> str:
    return ", ".join(f"`{attribute.key}`" for attribute in attributes)
