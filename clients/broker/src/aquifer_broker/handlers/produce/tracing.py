"""Spans of Produce requests. Sampling is decided here, because even a span that the SDK drops costs microseconds."""

import asyncio
import random
import struct
import time
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final, NamedTuple

from aquifer_core.bounds.text import TRACED_BATCHES
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.records import offset_attributes, partition_attributes
from aquifer_rpc.telemetry.sampling import SamplingRule
from opentelemetry import trace
from opentelemetry.context import Context

from aquifer_broker.protocol.entities import TopicKey
from aquifer_broker.protocol.messages.requests import PartitionProduceData, ProduceRequest
from aquifer_broker.protocol.messages.responses import PartitionProduceResponse, ProduceResponse

_TRACER: Final = trace.get_tracer("aquifer_broker")
_LAST_OFFSET_DELTA: Final = struct.Struct(">23xi")
_BROKER_BATCHES_PER_S: Final = 100
_TOPIC_BATCHES_PER_S: Final = 10
_BURST_S: Final = 10.0
_MAX_TOPICS: Final = 10_000


class ProduceSampler:
    """Decides which Produce requests to trace.

    If the operator has set a sampling ratio, that applies. By default, token buckets limit the
    traced batches a second, for the broker and for each topic, so that a busy topic gets only a
    share.
    """

    def __init__(
        self, rule: SamplingRule | None, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._ratio = 0.0 if rule is None else rule.ratio
        # Whether the token buckets decide, instead of the ratio.
        self._is_limited = rule is not None and rule.is_default
        self._now_s = now_s
        # The broker's token bucket, and those of the topics by the hash of their name or id. A
        # bucket is stored as one number: the time at which it next has a token.
        self._free_s = -float("inf")
        self._topic_free_s: dict[int, float] = {}

    def takes(self, body: ProduceRequest) -> bool:
        """Returns whether to trace a request.

        By default it is traced if the broker's bucket and that of at least one of its topics have a
        token.
        """
        if not self._is_limited:
            return self._ratio > 0 and random.random() < self._ratio
        now_s = self._now_s()
        if now_s < self._free_s:
            return False
        for topic in body.topic_data:
            # A hash bounds memory for any topic name.
            if self._topic_free_s.get(hash(topic.topic_key), now_s) <= now_s:
                self._charge(body, now_s)
                return True
        return False

    def _charge(self, body: ProduceRequest, now_s: float) -> None:
        """Takes a token for each traced batch from its topic's bucket and from the broker's.

        A bucket is stored as the time at which it next has a token. At 10 tokens a second, taking a
        token moves that time 0.1 s later. The time is never counted from more than `_BURST_S` ago,
        which limits the burst after a quiet period.
        """
        if len(self._topic_free_s) > _MAX_TOPICS:
            self._topic_free_s.clear()
        full_s = now_s - _BURST_S
        batches = Counter(hash(key) for key, _ in _traced_batches(body))
        for key, count in batches.items():
            free_s = max(self._topic_free_s.get(key, full_s), full_s) + count / _TOPIC_BATCHES_PER_S
            # A topic waits at most `_BURST_S` for its next token. Without this cap a busy topic
            # could wait ever longer, as it also pays for requests that other topics got traced.
            self._topic_free_s[key] = min(free_s, now_s + _BURST_S)
        self._free_s = max(self._free_s, full_s) + max(batches.total(), 1) / _BROKER_BATCHES_PER_S


class _Batch(NamedTuple):
    attributes: dict[str, str | int]
    last_offset_delta: int


class ProduceTrace:
    """The span of a sampled Produce request.

    If the request has one batch, the span describes that batch. Otherwise it gets a child span for
    each batch. The span is never made current, because tasks that an append starts would keep it as
    their parent.
    """

    def __init__(
        self, body: ProduceRequest, find_topic: Callable[[TopicKey], TopicInfo | None]
    ) -> None:
        self._start_ns = time.time_ns()
        self._batches = [_batch(key, find_topic(key), data) for key, data in _traced_batches(body)]
        attributes: dict[str, str | int] = {
            semconv.ACKS.key: body.acks,
            semconv.BATCHES.key: sum(len(topic.partition_data) for topic in body.topic_data),
        }
        if self._batches and semconv.TOPIC.key in self._batches[0].attributes:
            attributes[semconv.TOPIC.key] = self._batches[0].attributes[semconv.TOPIC.key]
        self.span: Final = _TRACER.start_span(
            semconv.PRODUCE_SPAN.name,
            context=Context(),
            kind=trace.SpanKind.SERVER,
            attributes=attributes,
            start_time=self._start_ns,
        )

    def end_with(self, respond: Callable[[], ProduceResponse]) -> ProduceResponse:
        """Builds the response, and ends the span with its results."""
        response = respond()
        topics = response["responses"]
        self._end([result for topic in topics for result in topic["partition_responses"]])
        return response

    def end_after(
        self,
        stored: asyncio.Future[None] | None,
        outcomes: Sequence[PartitionProduceResponse | Callable[[], PartitionProduceResponse]],
    ) -> None:
        """Ends the span of a request with acks=0, which gets no response.

        The span ends when the future `stored` is done, which means that the request's diskless
        batches have their results. Without diskless batches `stored` is None, and it ends at once.
        """

        def end(_: object = None) -> None:
            self._end([outcome() if callable(outcome) else outcome for outcome in outcomes])

        if stored is None:
            end()
        else:
            stored.add_done_callback(end)

    def _end(self, results: Sequence[PartitionProduceResponse]) -> None:
        """Records the batches' `results` on the span, or on one child span each, and ends the span."""
        end_ns = time.time_ns()
        if len(results) == 1:
            _describe(self.span, self._batches[0], results[0])
        else:
            parent = trace.set_span_in_context(self.span)
            for batch, result in zip(self._batches, results, strict=False):
                name = semconv.PRODUCE_BATCH_SPAN.name
                child = _TRACER.start_span(name, context=parent, start_time=self._start_ns)
                _describe(child, batch, result)
                child.end(end_ns)
            if failed := next((result for result in results if result["error_code"]), None):
                _fail(self.span, failed)
        self.span.end(end_ns)


def _traced_batches(body: ProduceRequest) -> list[tuple[TopicKey, PartitionProduceData]]:
    batches = (
        (topic.topic_key, data) for topic in body.topic_data for data in topic.partition_data
    )
    return list(islice(batches, TRACED_BATCHES.most))


def _batch(key: TopicKey, topic: TopicInfo | None, data: PartitionProduceData) -> _Batch:
    """Returns a batch's span attributes and last offset delta, which is -1 without a header.

    `topic` is None if the topic that `key` names does not exist.
    """
    records = data.records or b""
    attributes: dict[str, str | int] = {
        semconv.PARTITION.key: data.index,
        semconv.BYTES.key: len(records),
    }
    if topic is not None and topic.partition(data.index) is not None:
        attributes |= partition_attributes(topic.id_of(data.index))
    elif topic is not None:
        attributes[semconv.TOPIC.key] = topic.name
    elif isinstance(key, str):
        attributes[semconv.TOPIC.key] = key
    has_header = len(records) >= _LAST_OFFSET_DELTA.size
    return _Batch(attributes, _LAST_OFFSET_DELTA.unpack_from(records)[0] if has_header else -1)


def _describe(span: trace.Span, batch: _Batch, result: PartitionProduceResponse) -> None:
    span.set_attributes(batch.attributes)
    if result["error_code"]:
        _fail(span, result)
    else:
        first = result["base_offset"]
        span.set_attributes(offset_attributes(first, first + batch.last_offset_delta))


def _fail(span: trace.Span, result: PartitionProduceResponse) -> None:
    """Marks a span as failed. It leaves out the error message, which may quote a record or a transactional id."""
    name = result["error_code"].name.upper()
    span.set_attribute(semconv.KAFKA_ERROR.key, name)
    span.set_status(trace.StatusCode.ERROR, name)
