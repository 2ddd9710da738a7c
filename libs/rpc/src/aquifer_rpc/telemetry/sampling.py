"""Decides which spans are exported, so that an idle process sends almost none.

A span is *routine* if it would start a trace that says only "still running": a health check, a span
with the attribute `aquifer.routine`, or a call that background work makes outside any span. Routine
spans are exported only if they fail.

Background work is whatever runs in a `contextvars.Context` of its own, as every `SupervisedLoop`
does. It starts a trace by opening a span of its own when it finds something to do.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.sampling import Decision, Sampler, SamplingResult, TraceIdRatioBased
from opentelemetry.trace import Link, SpanKind, TraceFlags, TraceState
from opentelemetry.util.types import Attributes

from aquifer_rpc.context_variables import set_within
from aquifer_rpc.request_context import is_routine
from aquifer_rpc.settings import TelemetrySettings
from aquifer_rpc.telemetry import semconv, variables

_IS_FOREGROUND: Final[ContextVar[bool]] = ContextVar("aquifer_foreground", default=False)
_PROBES: Final = ("grpc.health.", "grpc.reflection.")
_PARENT_BASED: Final = "parentbased_"


def foreground() -> AbstractContextManager[None]:
    """Marks calls made in the block, and by tasks that it starts, as not routine.

    A process's main task runs in such a block.
    """
    return set_within(_IS_FOREGROUND, True)


def outside_routine() -> Context | None:
    """Returns the `context` argument for starting a span of real work.

    Inside a routine span, that is an empty context, which starts a new trace. Otherwise it is None,
    which continues the current trace.
    """
    return Context() if is_routine(trace.get_current_span()) else None


@dataclass(frozen=True, slots=True, kw_only=True)
class SamplingRule:
    """Which traces the operator wants sampled.

    Attributes:
        ratio: The share of new traces that is sampled.
        follows_parent: Whether a server adopts its caller's decision. If not, no span is routine,
            because a caller could not tell a server to leave out its part.
        is_default: The operator has chosen nothing.
    """

    ratio: float = 1.0
    follows_parent: bool = True
    is_default: bool = False

    @staticmethod
    def of(settings: TelemetrySettings) -> SamplingRule:
        """Builds the rule from `sample_ratio` if that is set, and otherwise from `OTEL_TRACES_SAMPLER`."""
        if "sample_ratio" in settings.model_fields_set:
            return SamplingRule(ratio=settings.sample_ratio)
        name = variables.variable("OTEL_TRACES_SAMPLER").lower()
        match name.removeprefix(_PARENT_BASED):
            case "always_on":
                ratio = 1.0
            case "always_off":
                ratio = 0.0
            case "traceidratio":
                ratio = variables.fraction("OTEL_TRACES_SAMPLER_ARG", 1.0)
            case _:
                if name:
                    expected = "always_on, always_off or traceidratio, with or without parentbased_"
                    variables.ignore("OTEL_TRACES_SAMPLER", expected)
                return SamplingRule(is_default=True)
        return SamplingRule(ratio=ratio, follows_parent=name.startswith(_PARENT_BASED))


class WorkSampler(Sampler):
    """Applies a rule, and records routine spans without sampling them."""

    def __init__(self, rule: SamplingRule) -> None:
        self.rule: Final = rule
        self._bound = TraceIdRatioBased.get_bound_for_rate(rule.ratio)

    def should_sample(  # noqa: PLR0917 - the SDK's signature
        self,
        parent_context: Context | None,
        trace_id: int,
        name: str,
        kind: SpanKind | None = None,
        attributes: Attributes = None,
        links: Sequence[Link] | None = None,
        trace_state: TraceState | None = None,
    ) -> SamplingResult:
        """Decides whether a new span is exported, dropped, or only recorded because it is routine.

        A span normally inherits its parent's decision. If there is no parent, or the rule ignores
        a remote parent, the rule's ratio decides. A span that passes the ratio but is routine gets
        RECORD_ONLY, so that it is exported only if it fails.
        """
        parent = trace.get_current_span(parent_context)
        parent_span_context = parent.get_span_context()
        ignores_parent = parent_span_context.is_remote and not self.rule.follows_parent
        if is_routine(parent):
            decision = Decision.RECORD_ONLY
        elif parent_span_context.is_valid and not ignores_parent:
            decision = (
                Decision.RECORD_AND_SAMPLE
                if parent_span_context.trace_flags.sampled
                else Decision.DROP
            )
        elif name == semconv.PRODUCE_SPAN.name:
            # The broker has applied the ratio already, before paying for a span.
            decision = Decision.RECORD_AND_SAMPLE
        elif trace_id & TraceIdRatioBased.TRACE_ID_LIMIT >= self._bound:
            # The trace falls outside the ratio, by the same test that the SDK's sampler makes.
            decision = Decision.DROP
        elif self.rule.follows_parent and _begins_routine(name, kind, attributes):
            decision = Decision.RECORD_ONLY
        else:
            decision = Decision.RECORD_AND_SAMPLE
        kept_attributes = None if decision is Decision.DROP else attributes
        return SamplingResult(decision, kept_attributes, parent_span_context.trace_state)

    def get_description(self) -> str:
        return f"WorkSampler{{{self.rule}}}"


class FailureKeepingProcessor(BatchSpanProcessor):
    """Exports sampled spans, and routine ones that failed."""

    def on_end(self, span: ReadableSpan) -> None:
        if span.context is not None and not span.context.trace_flags.sampled:
            if span.status.is_ok:
                return
            span = _as_sampled(span, span.context)
        super().on_end(span)


def current_rule() -> SamplingRule | None:
    """This process's rule; None if it exports no traces."""
    sampler = getattr(trace.get_tracer_provider(), "sampler", None)
    return sampler.rule if isinstance(sampler, WorkSampler) else None


def _begins_routine(name: str, kind: SpanKind | None, attributes: Attributes) -> bool:
    if name.startswith(_PROBES) or (attributes and attributes.get(semconv.ROUTINE.key)):
        return True
    return kind is SpanKind.CLIENT and not _IS_FOREGROUND.get()


def _as_sampled(span: ReadableSpan, context: trace.SpanContext) -> ReadableSpan:
    """Returns a copy of a routine span with the sampled flag, without which it is not exported."""
    flags = TraceFlags(context.trace_flags | TraceFlags.SAMPLED)
    return ReadableSpan(
        name=span.name,
        context=trace.SpanContext(context.trace_id, context.span_id, False, flags),
        parent=span.parent,
        resource=span.resource,
        attributes={**(span.attributes or {}), semconv.ROUTINE.key: True},
        events=span.events,
        links=span.links,
        kind=span.kind,
        status=span.status,
        start_time=span.start_time,
        end_time=span.end_time,
        instrumentation_scope=span.instrumentation_scope,
    )
