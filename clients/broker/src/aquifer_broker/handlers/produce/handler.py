"""Produce v3 to v13: appends record batches to the log.

v5   The response has the log start offset.
v7   Batches may use zstd.
v8   The response has an error message and names the invalid records (KIP-467).
v10  A refusal may name the leader (KIP-951). It does for coordinated partitions.
v12  A transactional batch adds its partition to the transaction (KIP-890).
v13  Topics are named by id (KIP-516).
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from operator import itemgetter
from typing import Final, NamedTuple

import structlog
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.config.linked import Linked, link_of
from aquifer_core.errors import AquiferError, InvalidRequestError, StaleLeaderEpochError
from aquifer_core.ids import shared_partition
from aquifer_rpc.telemetry.sampling import current_rule
from kio.schema.errors import ErrorCode
from opentelemetry.trace import INVALID_SPAN, Span

from aquifer_broker.cluster.topic_kind import TopicKind, kind_of
from aquifer_broker.diskless.windows import ProducerWindows
from aquifer_broker.handlers.produce.admission import BatchAdmission
from aquifer_broker.handlers.produce.diskless import DisklessWrites
from aquifer_broker.handlers.produce.gaps import SequencedBatch, SequenceGaps, sequenced_batches
from aquifer_broker.handlers.produce.moves import named_endpoints, sent_away
from aquifer_broker.handlers.produce.tracing import ProduceSampler, ProduceTrace
from aquifer_broker.handlers.services import INTERNAL_TOPICS, BrokerServices
from aquifer_broker.log.errors import InvalidRecordError, InvalidTimestampError
from aquifer_broker.protocol.client import DEFAULT_WEIGHT, Client, Deferred
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import TopicKey, millis
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.messages.produce import refused, topic_response
from aquifer_broker.protocol.messages.requests import PartitionProduceData, ProduceRequest
from aquifer_broker.protocol.messages.responses import PartitionProduceResponse, ProduceResponse
from aquifer_broker.protocol.traffic_metrics import produced
from aquifer_broker.replication.commits import PendingCommits

logger = structlog.get_logger(__name__)

_OK: Final = ErrorCode.none
_ALL: Final = -1
_ACKS: Final = (0, 1, _ALL)
# The batches of a run are validated and buffered in one step of the event loop.
_RUN_BATCHES: Final = 256
_ERROR_CODE: Final = itemgetter("error_code")
# What a producer may be told after its transaction has timed out, by its version and the moment.
_TRANSACTION_ENDED: Final = frozenset(
    {
        ErrorCode.invalid_producer_epoch,
        ErrorCode.producer_fenced,
        ErrorCode.invalid_txn_state,
        ErrorCode.transaction_abortable,
    }
)

_Outcome = PartitionProduceResponse | Callable[[], PartitionProduceResponse]
"""A partition's response, or a function that returns it. Either is final once the request's commits have ended."""


class _Target(NamedTuple):
    """A topic as the request names it, and what that resolves to."""

    key: TopicKey
    topic: TopicInfo | ErrorCode
    kind: TopicKind = TopicKind()
    linked: Linked | None = None


class ProduceHandler:
    """Handles Produce.

    A batch of a diskless topic goes to a WAL writer, and any other is appended to the leader's log.
    A *target* is a topic of the request with what it resolves to. A batch's *outcome* is its
    response or, for a diskless batch, a function that returns the response once the batch is
    committed. A *run* is consecutive diskless batches that are validated and buffered in one step.
    A *linked* topic is a read-only copy of another cluster's.
    """

    def __init__(self, services: BrokerServices) -> None:
        self._services = services
        self._node_id = services.config.node_id
        self._gaps = SequenceGaps()
        self._sampler = ProduceSampler(current_rule())

    async def __call__(
        self, call: Call[ProduceRequest]
    ) -> ProduceResponse | Deferred[ProduceResponse] | None:
        """Appends the request's batches in order, and returns the response.

        The response is `Deferred` if it must wait for replication or for diskless commits. A
        request with acks=0 gets no response, and an error closes its connection.
        """
        self._services.hot.seen()  # Remote reads give way while there is live traffic.
        body = call.body
        commits = PendingCommits(millis(body.timeout) / 1000)
        admission = BatchAdmission(call, self._services.clock)
        traced: ProduceTrace | None = None
        span: Span = INVALID_SPAN
        if self._sampler.takes(body):
            traced = ProduceTrace(body, self._services.find_topic)
            span = traced.span
        diskless = DisklessWrites(self._services, call.client, span)
        targets = [self._target(topic.topic_key) for topic in body.topic_data]
        if body.transactional_id is not None or not all(
            target.kind.is_diskless for target in targets
        ):
            # The broker paces diskless producers by pausing their connections. That must not delay
            # a transaction or a batch of another kind of topic.
            call.client.may_pause = False
        outcomes = await self._append_all(
            call, targets, admission=admission, commits=commits, diskless=diskless
        )
        diskless_done = diskless.seal()
        if body.acks == 0:
            if traced is not None:
                traced.end_after(diskless_done, outcomes)
            _close_on_failure(outcomes)
            return None
        # `respond` builds the response, perhaps much later. It gets only each topic's key and
        # number of batches, so that it does not keep the request's records in memory.
        topics = [(topic.topic_key, len(topic.partition_data)) for topic in body.topic_data]
        respond = partial(
            self._response, call.client.listener, topics, outcomes, sequenced_batches(body)
        )
        if traced is not None:
            respond = partial(traced.end_with, respond)
        if not commits and diskless_done is None:
            return respond()

        # A connection stops reading requests once its unsent responses weigh too much. A response
        # with few batches weighs little, because librdkafka sends one batch per request and needs
        # many requests in flight to fill a WAL file.
        weight = min(sum(count or 1 for _, count in topics), DEFAULT_WEIGHT)
        # `windows` tracks the requests that each diskless producer has in flight, to time uploads.
        # If `sent` returns True, `windows` must also be told of the response.
        windows, client = self._services.windows, call.client
        if windows is not None and windows.sent(client, call.request.client_id, diskless.batches):
            respond = partial(_in_window, windows, client, respond)
            if body.transactional_id is not None:
                respond = partial(_in_transaction, windows, client, respond)
        return Deferred(partial(_when_committed, commits, diskless_done, respond), weight)

    def _response(
        self,
        listener: str,
        topics: Sequence[tuple[TopicKey, int]],
        outcomes: Sequence[_Outcome],
        batches: Sequence[SequencedBatch],
    ) -> ProduceResponse:
        """Builds the response from the final outcomes, which are in the order of the request.

        `topics` has each topic's key and number of batches. `batches` are the idempotent ones,
        whose sequence errors may be replaced by the retriable error of an earlier batch.
        """
        results = [outcome() if callable(outcome) else outcome for outcome in outcomes]
        has_errors = any(map(_ERROR_CODE, results))
        if has_errors:
            self._gaps.propagate_errors(batches, results)
        remaining_results = iter(results)
        response: ProduceResponse = {
            "responses": [
                topic_response(key, [*islice(remaining_results, count)]) for key, count in topics
            ]
        }
        if has_errors and (endpoints := named_endpoints(self._services, listener, results)):
            response["node_endpoints"] = endpoints
        return response

    async def _append_all(
        self,
        call: Call[ProduceRequest],
        targets: Sequence[_Target],
        *,
        admission: BatchAdmission,
        commits: PendingCommits,
        diskless: DisklessWrites,
    ) -> list[_Outcome]:
        """Appends all batches of a request, and returns their outcomes in the request's order."""
        append = partial(
            self._append, call, admission=admission, commits=commits, diskless=diskless
        )
        batches_by_target = zip(
            targets, [topic.partition_data for topic in call.body.topic_data], strict=True
        )
        if call.body.transactional_id is not None:
            # Concurrent appends of a transaction share one verification request.
            return await asyncio.gather(
                *(append(target, data) for target, batches in batches_by_target for data in batches)
            )
        outcomes: list[_Outcome] = []
        for target, batches in batches_by_target:
            # The fast path takes as many leading batches as it can, and `append` takes the rest.
            run_outcomes = await self._append_plain(call, target, batches, admission, diskless)
            outcomes += run_outcomes
            for data in batches[len(run_outcomes) :]:
                outcomes.append(await append(target, data))
        return outcomes

    async def _append_plain(
        self,
        call: Call[ProduceRequest],
        target: _Target,
        batches: Sequence[PartitionProduceData],
        admission: BatchAdmission,
        diskless: DisklessWrites,
    ) -> list[_Outcome]:
        """Buffers the leading batches of a diskless topic in runs, and returns their outcomes.

        This fast path stops at the first batch that is refused or needs more than the plain checks.
        The caller passes the remaining batches to `_append`.
        """
        topic = target.topic
        outcomes: list[_Outcome] = []
        if not (target.kind.is_diskless and isinstance(topic, TopicInfo)):
            return outcomes
        while (start := len(outcomes)) < len(batches):
            if (config := diskless.config_for_runs(topic)) is None:
                break
            run = batches[start : start + _RUN_BATCHES]
            headers = await admission.validate_plain([data.records for data in run], config)
            accepted = []
            for data, header in zip(run, headers, strict=False):
                if self._admission_error(call, target, data):
                    break
                accepted.append((data, header))
            if not accepted:
                break
            outcomes += await diskless.add_run(call, topic, accepted)
        return outcomes

    async def _append(
        self,
        call: Call[ProduceRequest],
        target: _Target,
        data: PartitionProduceData,
        *,
        admission: BatchAdmission,
        commits: PendingCommits,
        diskless: DisklessWrites,
    ) -> _Outcome:
        """Validates one batch, appends it to its log or gives it to a WAL writer; returns its outcome.

        An append that must wait for replication is added to `commits`, which puts any later error
        into the returned response.
        """
        body, version = call.request.body, call.request.api_version
        if code := self._admission_error(call, target, data):
            return self._refusal(call, target, data.index, code)
        key, topic = target.key, target.topic
        assert isinstance(topic, TopicInfo)
        assert data.records is not None
        # Any broker takes a diskless batch, so `hosted` is None for it. Any other batch needs the
        # partition's leader, and has no WAL `writer`.
        hosted = (
            None
            if target.kind.is_diskless
            else self._services.partitions.leader(topic.name, data.index)
        )
        if isinstance(hosted, ErrorCode):
            return self._refusal(call, target, data.index, hosted)
        try:
            admission.check_repeats(key, data.index)
            if hosted is None:
                config, writer = diskless.destination(topic)
                partition = shared_partition(topic.topic_id.raw, topic.name, data.index)
            else:
                config, writer = hosted.log.config, None
                partition, epoch = hosted.topic_id_partition, hosted.leader_epoch
            batch = await admission.validate(data.records, config)
            # If the topic has just changed its kind, the producer's earlier batches go first.
            await diskless.drain(partition, batch, writer)
            if writer is not None:
                return await diskless.add(call, writer, partition, batch)
            assert hosted is not None
            acks_all = body.acks == _ALL
            info = await self._services.transactions.appender.append(
                hosted,
                batch,
                transactional_id=body.transactional_id,
                produce_version=version,
                leader_epoch=epoch,
                require_min_isr=acks_all,
            )
        except AquiferError as error:
            return _failed(data.index, error)
        except Exception:
            logger.exception("append_failed", topic=str(key), partition=data.index)
            return refused(data.index, ErrorCode.unknown_server_error)
        if info.size_bytes:
            produced(hosted.topic_id_partition.topic, info.size_bytes)
        appended: PartitionProduceResponse = {
            "index": data.index,
            "error_code": ErrorCode.none,
            "base_offset": info.first_offset,
            "log_append_time": info.log_append_time_ms,
            "log_start_offset": info.log_start_offset,
            "record_errors": (),
        }
        # Even acks=1 waits for replication while this broker withdraws, because a follower that
        # lacks the batch may take over. `acknowledge_early` is False then.
        if acks_all or (body.acks == 1 and not hosted.acknowledge_early(info.last_offset)):
            commits.add(hosted, info.last_offset, epoch, partial(_after_replication, appended))
        return appended

    def _refusal(
        self, call: Call[ProduceRequest], target: _Target, index: int, code: ErrorCode
    ) -> PartitionProduceResponse:
        """Returns the response for a batch that is refused with `code`.

        A linked topic's refusal gets a message that explains it. NOT_LEADER_OR_FOLLOWER names the
        broker to use instead, if there is one.
        """
        topic = target.topic
        if code is ErrorCode.policy_violation and target.linked and isinstance(topic, TopicInfo):
            return refused(index, code, target.linked.refusal(topic.name))
        if (
            code is ErrorCode.not_leader_or_follower
            and isinstance(topic, TopicInfo)
            and (info := topic.partition(index))
        ):
            return sent_away(self._services, call, topic, info)
        return refused(index, code)

    def _target(self, key: TopicKey) -> _Target:
        """Resolves a topic's name or id to the topic, or to the error that all its batches get."""
        topic = self._services.find_topic(key)
        name = topic.name if topic else key
        if name in INTERNAL_TOPICS:
            return _Target(key, ErrorCode.invalid_topic_exception)
        if topic is not None:
            return _Target(key, topic, kind_of(topic.configs), link_of(topic.configs))
        if isinstance(key, str):
            return _Target(key, ErrorCode.unknown_topic_or_partition)
        return _Target(key, ErrorCode.unknown_topic_id)

    def _admission_error(
        self, call: Call[ProduceRequest], target: _Target, data: PartitionProduceData
    ) -> ErrorCode:
        """Returns why this broker must refuse a batch whatever its records are, or NONE.

        Both the fast path for runs and the path for single batches use it.
        """
        acks, topic, services = call.body.acks, target.topic, self._services
        if acks not in _ACKS:
            return ErrorCode.invalid_required_acks
        if data.records is None:
            return ErrorCode.invalid_record
        if not isinstance(topic, TopicInfo):
            return topic  # The error of the topic's lookup.
        if (info := topic.partition(data.index)) is None:
            return ErrorCode.unknown_topic_or_partition
        if target.linked:
            # A linked topic that is sealed is about to become writable, so its producers retry.
            is_sealed = target.linked.is_sealed
            return ErrorCode.not_leader_or_follower if is_sealed else ErrorCode.policy_violation
        # This broker could take any diskless batch. It still sends the producer elsewhere if it has
        # withdrawn or is leaving, or if Metadata has begun to name another broker for the
        # partition. With acks=0 it does not, because a refusal would lose the batch.
        is_sent_away = acks != 0 and (
            (services.view.is_draining and services.sends_away(topic, data.index))
            or target.kind.has_moved(services.view, call, topic, info, self._node_id)
        )
        return ErrorCode.not_leader_or_follower if is_sent_away else _OK


def _in_window(
    windows: ProducerWindows, client: Client, respond: Callable[[], ProduceResponse]
) -> ProduceResponse:
    """Builds a response, and tells `windows` that the client has one request less in flight.

    `windows` may ask the producer to pause before its next request. The pause is sent as a throttle
    time.
    """
    pause_ms, response = windows.responded(client), respond()
    # There is no pause after an error, because the producer may need this connection for metadata.
    if pause_ms and not any(
        any(map(_ERROR_CODE, topic["partition_responses"])) for topic in response["responses"]
    ):
        response["throttle_time"] = pause_ms
    return response


def _in_transaction(
    windows: ProducerWindows, client: Client, respond: Callable[[], ProduceResponse]
) -> ProduceResponse:
    """Builds a response, and tells `windows` if it shows that the producer's transaction has ended."""
    response = respond()
    for topic in response["responses"]:
        if not _TRANSACTION_ENDED.isdisjoint(map(_ERROR_CODE, topic["partition_responses"])):
            windows.transaction_failed(client)
    return response


async def _when_committed(
    commits: PendingCommits,
    diskless_done: asyncio.Future[None] | None,
    respond: Callable[[], ProduceResponse],
) -> ProduceResponse:
    """Waits for replication and for the diskless batches' results, then builds the response."""
    await commits.wait()
    if diskless_done is not None:
        await shielded(diskless_done)
    return respond()


def _after_replication(appended: PartitionProduceResponse, code: ErrorCode) -> None:
    if code:
        appended["error_code"], appended["base_offset"] = code, -1


def _failed(index: int, error: AquiferError) -> PartitionProduceResponse:
    """Returns the response for a batch that raised `error`, with its invalid records, if any."""
    if isinstance(error, StaleLeaderEpochError):
        # The producer named no epoch, so it cannot be fenced by one: it has to find the leader again.
        return refused(index, ErrorCode.not_leader_or_follower, str(error))
    code = error_code_of(error, unavailable=ErrorCode.kafka_storage_error)
    response = refused(index, code, str(error))
    if isinstance(error, InvalidRecordError | InvalidTimestampError):
        response["record_errors"] = [
            {"batch_index": record, "batch_index_error_message": message}
            for record, message in error.record_errors
        ]
    return response


def _close_on_failure(outcomes: Sequence[_Outcome]) -> None:
    for outcome in outcomes:
        if not callable(outcome) and (code := outcome["error_code"]):
            raise InvalidRequestError(
                f"{code.name} with acks=0: closing the connection to notify the producer"
            )
