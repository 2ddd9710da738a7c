"""Metrics and the tracer of diskless topics."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Final, NamedTuple

from aquifer_core.bounds.text import CLIENTS_BEHIND
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.named_counters import NamedCounter
from aquifer_rpc.telemetry.records import offset_attributes, partition_attributes
from aquifer_rpc.telemetry.zeroes import error_counter
from opentelemetry import metrics, trace

TRACER: Final = trace.get_tracer("aquifer_broker")
_METER: Final = metrics.get_meter("aquifer_broker")

PUTS: Final = error_counter(_METER, semconv.DISKLESS_PUTS, "failed")
PUT_BYTES: Final = _METER.create_counter(**semconv.DISKLESS_PUT_BYTES.arguments)
COMMIT_REQUESTS: Final = _METER.create_counter(**semconv.DISKLESS_COMMIT_REQUESTS.arguments)
COMMIT_BYTES: Final = _METER.create_counter(**semconv.DISKLESS_COMMIT_BYTES.arguments)
FAILED_BATCHES: Final = error_counter(
    _METER, semconv.DISKLESS_FAILED_BATCHES, "KAFKA_STORAGE_ERROR"
)
READ_ERRORS: Final = error_counter(
    _METER, semconv.DISKLESS_READ_ERRORS, "unavailable", "failed", "not_found"
)
BEHIND_TIME: Final = NamedCounter(
    _METER, semconv.DISKLESS_BEHIND_TIME, max_series=CLIENTS_BEHIND.most
)
BUFFER_BYTES: Final = _METER.create_gauge(**semconv.DISKLESS_BUFFER_BYTES.arguments)
CACHE_BYTES: Final = _METER.create_gauge(**semconv.DISKLESS_CACHE_BYTES.arguments)
_DURATION: Final = _METER.create_histogram(**semconv.DISKLESS_DURATION.arguments)


def record_stage(stage: str, seconds: float) -> None:
    """Records the duration of `gather`, `put` or `commit`."""
    _DURATION.record(seconds, {semconv.DISKLESS_STAGE.key: stage})


def produce_span(request: trace.Span) -> trace.Span:
    """Starts the span of a request's diskless batches, if the request is sampled."""
    if not request.is_recording():
        return trace.INVALID_SPAN
    return TRACER.start_span(semconv.DISKLESS_PRODUCE_SPAN.name, trace.set_span_in_context(request))


@contextmanager
def put_span(
    file: WalFileId, size_bytes: int, requests: Iterable[trace.Span]
) -> Iterator[trace.Span]:
    """Opens the span of a WAL file's upload, as a child of the first sampled request in the file.

    Every sampled request's span gets the file's name. All but the first also get a link to the
    upload's span.
    """
    sampled, name = _sampled(requests), str(file)
    attributes: dict[str, str | int] = {semconv.WAL_FILE.key: name, semconv.BYTES.key: size_bytes}
    with _shared_span(semconv.DISKLESS_PUT_SPAN, sampled, attributes) as span:
        # The span of a request that timed out has ended, and takes no more attributes.
        for request in filter(lambda span: span.is_recording(), sampled):
            request.set_attribute(semconv.WAL_FILE.key, name)
            if request is not sampled[0]:
                request.add_link(span.get_span_context())
        yield span


def rename_file(file: WalFileId, spans: Iterable[trace.Span]) -> None:
    """Gives the spans of an upload and of its requests the name under which their file was stored."""
    for span in spans:
        if span.is_recording():
            span.set_attribute(semconv.WAL_FILE.key, str(file))


def commit_span(puts: Iterable[trace.Span]) -> AbstractContextManager[trace.Span]:
    """The span of a request to the batch coordinator."""
    return _shared_span(semconv.DISKLESS_COMMIT_SPAN, _sampled(puts), {})


class ReadCause(NamedTuple):
    """The records for which a download was first requested."""

    partition: TopicIdPartition
    offsets: range


@contextmanager
def read_span(file: WalFileId, size_bytes: int, cause: ReadCause | None) -> Iterator[None]:
    """Opens the span of a download from a WAL file. `cause` is None for a prefetch."""
    with TRACER.start_as_current_span(semconv.DISKLESS_READ_SPAN.name) as span:
        if span.is_recording():
            span.set_attributes({semconv.WAL_FILE.key: str(file), semconv.BYTES.key: size_bytes})
            if cause is not None:
                span.set_attributes(partition_attributes(cause.partition))
                span.set_attributes(offset_attributes(cause.offsets.start, cause.offsets.stop - 1))
        yield


def _sampled(spans: Iterable[trace.Span]) -> list[trace.Span]:
    return [span for span in dict.fromkeys(spans) if span.get_span_context().trace_flags.sampled]


def _shared_span(
    declared: semconv.Span, causes: list[trace.Span], attributes: Mapping[str, str | int]
) -> AbstractContextManager[trace.Span]:
    """Opens a span for work that serves the spans in `causes`, which may be in several traces.

    The new span is a child of the first cause and is linked to the others. Without causes, it is
    marked as routine work.
    """
    parent, *others = causes or [trace.INVALID_SPAN]
    span = TRACER.start_span(
        declared.name,
        context=trace.set_span_in_context(parent),
        links=[trace.Link(other.get_span_context()) for other in others],
        attributes=attributes if causes else {**attributes, semconv.ROUTINE.key: True},
    )
    is_off = span is trace.INVALID_SPAN
    return nullcontext(span) if is_off else trace.use_span(span, end_on_exit=True)
