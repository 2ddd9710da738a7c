"""The diskless partitions of a Produce request."""

import asyncio
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final

from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.cluster_metadata.transactions import ProducerIdentity
from aquifer_core.errors import UnavailableError
from aquifer_core.formats.batches.record_batch import RecordBatch, TimestampType
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.telemetry import semconv
from kio.schema.errors import ErrorCode

from aquifer_broker.config.topic_config import effective_log_config
from aquifer_broker.diskless.messages import CommitResult, ProduceOptions
from aquifer_broker.diskless.telemetry import TRACER
from aquifer_broker.diskless.writer import WriteRequest
from aquifer_broker.handlers.produce.admission import BatchAdmission
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.log.append.validation import check_append_size
from aquifer_broker.log.config import LogConfig
from aquifer_broker.protocol.client import Client
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.messages.produce import PartitionResponse, ProduceRequest
from aquifer_broker.transactions.appender import IMPLICIT_ADD_FROM_VERSION, checked_id
from aquifer_broker.transactions.errors import TransactionError

_DEFAULT_TIMEOUT_S: Final = 30.0
_MAX_TIMEOUT_S: Final = 120.0
_INTERRUPTED: Final = CommitResult(ErrorCode.request_timed_out)
_NOT_ADDED: Final = CommitResult(
    ErrorCode.not_enough_replicas, "the partition is not in the transaction yet; retry"
)


class DisklessWrites:
    """Hands batches to the WAL writer. Any broker can do that."""

    def __init__(self, services: BrokerServices, client: Client, admission: BatchAdmission) -> None:
        self._services = services
        self._client = client
        self._admission = admission
        self._request: WriteRequest | None = None
        self._configured: tuple[TopicInfo, LogConfig] | None = None
        self._log_append_time_topics: set[str] = set()
        self._additions: dict[TopicIdPartition, asyncio.Future[CommitResult | None]] = {}
        self._results: list[asyncio.Future[CommitResult]] = []

    async def add(
        self, body: ProduceRequest, version: int, topic: TopicInfo, index: int, records: bytes
    ) -> Callable[[], PartitionResponse]:
        """Returns a function that gives the partition's response once the future of `seal` is done.

        Raises:
            AquiferError: The batch or its transactional id is invalid, or this broker cannot write WAL files.
        """
        services = self._services
        if services.wal is None:
            raise UnavailableError(
                f"broker {services.config.node_id} cannot write WAL files;"
                " set remote.log.storage.enable=true and the storage endpoints"
            )
        if self._configured is None or self._configured[0] is not topic:
            defaults = services.config.log_defaults
            self._configured = topic, _log_config(tuple(topic.configs.items()), defaults)
        config = self._configured[1]
        batch = await self._admission.validate(records, config)
        check_append_size(batch.size_bytes, config)
        request = self._request = self._request or self._begin(body, version)
        if config.is_coordinated:
            if config.message_timestamp_type is TimestampType.LOG_APPEND_TIME:
                self._log_append_time_topics.add(topic.name)
            result = await self._write_coordinated(topic.id_of(index), batch, request)
        else:
            result = await services.wal.write(topic.id_of(index), batch, request)
        if body.acks == 0:
            result.add_done_callback(self._close_on_failure)
        self._results.append(result)
        return partial(_response, index, result)

    async def drain(self, partition: TopicIdPartition, batch: RecordBatch) -> None:
        """Keeps a classic batch behind the producer's diskless ones after the topic was switched.

        Raises:
            UnavailableError: One of those failed.
        """
        wal = self._services.wal
        if wal is not None and not await wal.drain(partition, batch, self._client):
            raise UnavailableError("an earlier batch of this producer failed")

    def seal(self) -> asyncio.Future[list[CommitResult]] | None:
        """Ends the request; returns the completion of its batches, or None if it has none."""
        if self._request is None:
            return None
        span, done = self._request.span, asyncio.gather(*self._results)
        done.add_done_callback(lambda _: span.end())
        return done

    async def _write_coordinated(
        self, partition: TopicIdPartition, batch: RecordBatch, request: WriteRequest
    ) -> asyncio.Future[CommitResult]:
        """The partition is added to a transaction during the upload. If that fails, the writer fails the batches behind it."""
        writer, appender = self._services.coordinated_wal, self._services.transactions.appender
        assert writer is not None
        if not batch.is_transactional:
            return await writer.write(partition, batch, request)
        key, version = checked_id(request.options.transactional_id), request.options.version
        if version < IMPLICIT_ADD_FROM_VERSION:
            return await writer.write(partition, batch, request)
        producer = ProducerIdentity(batch.producer_id, batch.producer_epoch)
        loop = asyncio.get_running_loop()
        added = self._additions[partition] = loop.create_future()
        failure: CommitResult | None = _INTERRUPTED
        try:
            written = await writer.write(partition, batch, request)
            if not written.done():
                await appender.add_implicitly(partition, producer, key, version)
                failure = None
        except TransactionError as error:
            failure = CommitResult(error.kafka_error_code, str(error))
        finally:
            added.set_result(failure)
        result: asyncio.Future[CommitResult] = loop.create_future()

        def finish(done: asyncio.Future[CommitResult]) -> None:
            if failure is None and done.result().error is ErrorCode.transaction_abortable:
                appender.forget_addition(partition, producer)
                result.set_result(_NOT_ADDED)
            else:
                result.set_result(done.result())

        written.add_done_callback(finish)
        return result

    def _begin(self, body: ProduceRequest, version: int) -> WriteRequest:
        # As in Kafka, the request's timeout applies to acks=all only.
        timeout_s = millis(body.timeout) / 1000 if body.acks == -1 else _DEFAULT_TIMEOUT_S
        return WriteRequest(
            connection=self._client,
            options=ProduceOptions(
                body.acks == -1,
                version,
                body.transactional_id,
                self._log_append_time_topics,
                self._additions,
            ),
            deadline_s=asyncio.get_running_loop().time() + min(timeout_s, _MAX_TIMEOUT_S),
            span=TRACER.start_span(semconv.DISKLESS_PRODUCE_SPAN.name),
        )

    def _close_on_failure(self, done: asyncio.Future[CommitResult]) -> None:
        """The only way to notify a producer with acks=0."""
        if done.result().error:
            self._client.leave()


def _response(index: int, done: asyncio.Future[CommitResult]) -> PartitionResponse:
    result = done.result()
    return {
        "index": index,
        "error_code": result.error,
        "base_offset": result.base_offset,
        "log_append_time": result.log_append_time_ms,
        "log_start_offset": result.log_start_offset,
        "record_errors": (),
        "error_message": result.message,
    }


@lru_cache(maxsize=1024)
def _log_config(configs: tuple[tuple[str, str], ...], defaults: LogConfig) -> LogConfig:
    """The uploader need not host the partition, so it may have no log to ask."""
    return effective_log_config(dict(configs), defaults)
