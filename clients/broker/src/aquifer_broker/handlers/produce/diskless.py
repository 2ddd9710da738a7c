"""Writes the diskless partitions of a Produce request.

A broker has one WAL writer for leader-based topics and one for coordinated topics. A *run* is
consecutive batches of one topic that are validated and buffered in one step.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Final

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.cluster_metadata.transactions import ProducerIdentity
from aquifer_core.errors import AquiferError, NotLeaderError, UnavailableError
from aquifer_core.formats.batches.record_batch import BatchHeader, RecordBatch, TimestampType
from aquifer_core.ids import TopicIdPartition, shared_partition
from kio.schema.errors import ErrorCode
from opentelemetry import trace

from aquifer_broker.cluster.topic_kind import Sequencer, kind_of
from aquifer_broker.config.topic_config import effective_log_config
from aquifer_broker.diskless.committer import Addition, CommitResult, ProduceOptions
from aquifer_broker.diskless.telemetry import produce_span
from aquifer_broker.diskless.windows import SentBatch
from aquifer_broker.diskless.writer import WalWriter, Write, WriteRequest
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.log.config import LogConfig
from aquifer_broker.protocol.client import Client
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.messages.requests import PartitionProduceData, ProduceRequest
from aquifer_broker.protocol.messages.responses import PartitionProduceResponse
from aquifer_broker.transactions.appender import IMPLICIT_ADD_FROM_VERSION, checked_id
from aquifer_broker.transactions.errors import TransactionError

_DEFAULT_TIMEOUT_S: Final = 30.0
_MAX_TIMEOUT_S: Final = 120.0
_UNAVAILABLE: Final = ErrorCode.kafka_storage_error
_INTERRUPTED: Final = CommitResult(ErrorCode.request_timed_out)
_NOT_ADDED: Final = CommitResult(
    ErrorCode.not_enough_replicas, "the partition is not in the transaction yet; retry"
)


class DisklessWrites:
    """Hands the diskless batches of one request to the WAL writers.

    Any broker can do that, whether or not it hosts the partition.

    Attributes:
        batches: The batches handed over so far.
    """

    def __init__(self, services: BrokerServices, client: Client, span: trace.Span) -> None:
        self.batches: list[SentBatch] = []
        self._span = span
        self._services = services
        self._client = client
        # What the writers know of this Produce request. It is created with the first batch.
        self._request: WriteRequest | None = None
        # The last topic that `destination` was called for, and its result.
        self._configured: tuple[TopicInfo, tuple[LogConfig, WalWriter]] | None = None
        # The topics whose batches get a LogAppendTime when they are committed.
        self._log_append_time_topics: set[str] = set()
        # Partition -> the future outcome of adding it to the producer's transaction.
        self._additions: dict[TopicIdPartition, Addition] = {}

    def destination(self, topic: TopicInfo) -> tuple[LogConfig, WalWriter]:
        """Returns the log config that a topic's batches must meet, and the WAL writer that takes them.

        The result for the last topic is cached.

        Raises:
            UnavailableError: This broker cannot write WAL files.
        """
        if self._configured is None or self._configured[0] is not topic:
            services = self._services
            config = _log_config(tuple(topic.configs.items()), services.config.log_defaults)
            # The sequencer is what assigns the topic's offsets: its leader or the coordinator.
            writer = services.wal_writers.get(kind_of(topic.configs).sequencer)
            if writer is None:
                raise UnavailableError(
                    f"broker {services.config.node_id} cannot write WAL files;"
                    " set remote.log.storage.enable=true and the storage endpoints"
                )
            if config.message_timestamp_type is TimestampType.LOG_APPEND_TIME:
                self._log_append_time_topics.add(topic.name)
            self._configured = topic, (config, writer)
        return self._configured[1]

    def config_for_runs(self, topic: TopicInfo) -> LogConfig | None:
        """Returns a topic's log config if its batches may be added in runs, and otherwise None.

        Runs are impossible if this broker cannot write WAL files for the topic. They are also ruled
        out for a coordinated topic while the leader-based writer holds batches: the topic may just
        have been converted, so each new batch must first wait for its predecessors in `drain`.
        """
        try:
            config, writer = self.destination(topic)
        except AquiferError:
            return None
        leader_based_writer = self._services.wal_writers.get(Sequencer.LEADER, writer)
        return config if leader_based_writer is writer or leader_based_writer.is_empty else None

    async def add_run(
        self,
        call: Call[ProduceRequest],
        topic: TopicInfo,
        run: Sequence[tuple[PartitionProduceData, BatchHeader]],
    ) -> list[Callable[[], PartitionProduceResponse]]:
        """Buffers a run of validated batches that are outside a transaction and are stored as sent.

        Returns a function for each batch, which gives its response once the future of `seal` is
        done.
        """
        topic_id, name = topic.topic_id.raw, topic.name
        batches = [
            (shared_partition(topic_id, name, data.index), header, data.records or b"")
            for data, header in run
        ]
        request = self._request = self._request or self._begin(call.body, call.version)
        _, writer = self.destination(topic)
        writes = await writer.add_all(batches, request)
        self.batches += [(write.partition, write.header) for write in writes]
        return [partial(_response, write) for write in writes]

    async def add(
        self,
        call: Call[ProduceRequest],
        writer: WalWriter,
        partition: TopicIdPartition,
        batch: RecordBatch,
    ) -> Callable[[], PartitionProduceResponse]:
        """Buffers a validated batch. The function returned gives its response once the future of `seal` is done."""
        self.batches.append((partition, batch.header))
        request = self._request = self._request or self._begin(call.body, call.version)
        if batch.is_transactional and not writer.adds_to_transactions:
            return await self._add_transactional(writer, partition, batch, request)
        return partial(_response, await writer.add(partition, batch, request))

    async def drain(
        self, partition: TopicIdPartition, batch: RecordBatch, writer: WalWriter | None
    ) -> None:
        """Waits for the producer's earlier leader-based batches, if `batch` takes another path.

        Just after a leader-based topic was switched to classic or converted to coordinated, the
        leader-based writer may still hold batches of the producer. `batch` must not overtake them.
        `writer` is the WAL writer that will take `batch`, or None for a topic that is not diskless.

        Raises:
            NotLeaderError: One of the earlier batches failed.
        """
        leader_based_writer = self._services.wal_writers.get(Sequencer.LEADER, writer)
        if not leader_based_writer or leader_based_writer is writer:
            return
        all_succeeded = await leader_based_writer.drain(partition, batch, self._client)
        if not all_succeeded:
            raise NotLeaderError("an earlier batch of this producer failed")

    def seal(self) -> asyncio.Future[None] | None:
        """Ends the request; returns the completion of its batches, or None if it has none."""
        if self._request is None:
            return None
        span, done = self._request.span, self._request.seal()
        if span.is_recording():
            done.add_done_callback(lambda _: span.end())
        return done

    async def _add_transactional(
        self,
        writer: WalWriter,
        partition: TopicIdPartition,
        batch: RecordBatch,
        request: WriteRequest,
    ) -> Callable[[], PartitionProduceResponse]:
        """Buffers a transactional batch, and adds its partition to the transaction during the upload.

        The batch's commit waits for the outcome of that addition, through a future in `_additions`.
        If the addition fails, the batch fails, and the writer fails the batches behind it.

        Returns the function that gives the batch's response.
        """
        appender = self._services.transactions.appender
        transactional_id = checked_id(request.options.transactional_id)
        version = request.options.version
        if version < IMPLICIT_ADD_FROM_VERSION:
            # An older client has added the partition itself, with AddPartitionsToTxn.
            return partial(_response, await writer.add(partition, batch, request))
        producer = ProducerIdentity(batch.producer_id, batch.producer_epoch)
        added = self._additions[partition] = asyncio.get_running_loop().create_future()
        # This value stays if the task is cancelled, or if the writer refuses the batch at once.
        failure: CommitResult | None = _INTERRUPTED
        try:
            write = await writer.add(partition, batch, request)
            if write.result is None:  # The batch is buffered.
                await appender.add_implicitly(partition, producer, transactional_id, version)
                failure = None
        except TransactionError as error:
            failure = CommitResult(error.kafka_error_code, str(error))
        finally:
            added.set_result(failure)
        if failure is not None:
            return partial(_response, write)

        # If the commit finds that the partition is not in the transaction after all, the producer's
        # retry must add it again.
        def forget(done: asyncio.Future[CommitResult]) -> None:
            if done.result().error is ErrorCode.transaction_abortable:
                appender.forget_addition(partition, producer)

        write.future().add_done_callback(forget)
        return partial(_response, write, was_added=True)

    def _begin(self, body: ProduceRequest, version: int) -> WriteRequest:
        """Returns the `WriteRequest` that all diskless batches of this Produce request share."""
        # As in Kafka, the request's timeout applies to acks=all only.
        timeout_s = millis(body.timeout) / 1000 if body.acks == -1 else _DEFAULT_TIMEOUT_S
        client = self._client
        return WriteRequest(
            connection=client,
            options=ProduceOptions(
                body.acks == -1,
                version,
                body.transactional_id,
                self._log_append_time_topics,
                self._additions,
            ),
            deadline_s=asyncio.get_running_loop().time() + min(timeout_s, _MAX_TIMEOUT_S),
            span=produce_span(self._span),
            # Closing the connection is the only way to notify a producer with acks=0.
            on_failure=client.leave if body.acks == 0 else None,
            has_left=None if body.acks == 0 else lambda: client.gone,
            # With `is_arriving`, a WAL file stays open for the rest of this request's batches. A
            # transactional request must not delay the upload, because its partitions are added to
            # the transaction during the upload.
            is_arriving=body.transactional_id is None,
        )


def _response(write: Write, *, was_added: bool = False) -> PartitionProduceResponse:
    """Returns a partition's response from the result of its batch.

    `was_added` says that this broker added the partition to the transaction. If the commit still
    found it missing, the producer gets a retriable error instead of having to abort.
    """
    result = write.result
    assert result is not None
    if was_added and result.error is ErrorCode.transaction_abortable:
        result = _NOT_ADDED
    error, message, base_offset, log_append_time_ms, log_start_offset = result
    response: PartitionProduceResponse = {
        "index": write.partition.partition,
        # Many clients do not retry KAFKA_STORAGE_ERROR, and another broker may well succeed.
        "error_code": ErrorCode.not_leader_or_follower if error is _UNAVAILABLE else error,
        "base_offset": base_offset,
        "log_start_offset": log_start_offset,
        "record_errors": (),
    }
    # Fields that are left out are the quickest to encode.
    if log_append_time_ms >= 0:
        response["log_append_time"] = log_append_time_ms
    if message is not None:
        response["error_message"] = message
    return response


@lru_cache(maxsize=1024)
def _log_config(configs: tuple[tuple[str, str], ...], defaults: LogConfig) -> LogConfig:
    """The config of a topic's logs. The uploader need not host the partition, so it may have no log to ask."""
    return effective_log_config(dict(configs), defaults)
