"""Produce: appends record batches to the log."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import structlog
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.errors import (
    AquiferError,
    InvalidRequestError,
    StaleLeaderEpochError,
)
from kio.schema.errors import ErrorCode

from aquifer_broker.diskless.zones import is_diskless
from aquifer_broker.handlers.produce.diskless import DisklessWrites
from aquifer_broker.handlers.produce.gaps import SequenceGaps, sequenced_batches
from aquifer_broker.handlers.services import INTERNAL_TOPICS, BrokerServices, topic_key
from aquifer_broker.log.append.client_batch import validate_client_batch_async
from aquifer_broker.protocol.client import DEFAULT_WEIGHT, Deferred
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.traffic_metrics import produced
from aquifer_broker.replication.commits import PendingCommits
from aquifer_broker.replication.partition import Partition

logger = structlog.get_logger(__name__)

_ALL: Final = -1
_ACKS: Final = (0, 1, _ALL)


class ProduceHandler:
    """Handles Produce v3 to v13."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services
        self._gaps = SequenceGaps()

    async def __call__(self, call: Call) -> Answer | Deferred[Answer] | None:
        """Appends every partition in order; acks=0 gets no response, and a closed connection on an error."""
        self._services.hot.seen()
        body = call.body
        commits = PendingCommits(millis(body.timeout) / 1000)
        diskless = DisklessWrites(self._services, call.client)
        appends = (
            self._append(body, requested, data, commits, diskless)
            for requested in body.topic_data
            for data in requested.partition_data
        )
        # Concurrent appends of a transaction share one verification request.
        results = iter(
            [await each for each in appends]
            if body.transactional_id is None
            else await asyncio.gather(*appends)
        )
        topics = [
            {
                **topic_key(requested),
                "partition_responses": [next(results) for _ in requested.partition_data],
            }
            for requested in body.topic_data
        ]
        stored = diskless.seal()
        if body.acks == 0:
            _close_on_failure(topics)
            return None
        response = {"responses": topics}
        finish = partial(self._gaps.propagate_errors, sequenced_batches(body, topics))
        if commits or stored is not None:
            # librdkafka sends one batch per request, and a connection must be able to fill a WAL file.
            entries = sum(len(each.partition_data) or 1 for each in body.topic_data)
            return Deferred(
                partial(_when_committed, commits, stored, finish, response),
                min(entries, DEFAULT_WEIGHT),
            )
        finish()
        return response

    async def _append(
        self,
        body: Any,
        requested: Any,
        data: Any,
        commits: PendingCommits,
        diskless: DisklessWrites,
    ) -> dict[str, Any]:
        hosted = self._leader_or_refusal(body, requested, data)
        if isinstance(hosted, ErrorCode):
            return _refused(data.index, hosted)
        try:
            if isinstance(hosted, TopicInfo):
                return await diskless.add(body, hosted, data)
            epoch, acks_all = hosted.leader_epoch, body.acks == _ALL
            batch = await validate_client_batch_async(
                data.records,
                hosted.log.config,
                self._services.clock.now_ms(),
                allow_zstd=body.__version__ >= 7,
            )
            await diskless.drain(hosted.topic_id_partition, batch)
            info = await self._services.transactions.appender.append(
                hosted,
                batch,
                transactional_id=body.transactional_id,
                produce_version=body.__version__,
                leader_epoch=epoch,
                require_min_isr=acks_all,
            )
        except StaleLeaderEpochError as error:
            # The producer named no epoch, so it cannot be fenced by one: it has to find the leader again.
            return _refused(data.index, ErrorCode.not_leader_or_follower, str(error))
        except AquiferError as error:
            code = error_code_of(error, unavailable=ErrorCode.kafka_storage_error)
            record_errors = [
                {"batch_index": index, "batch_index_error_message": message}
                for index, message in getattr(error, "record_errors", ())
            ]
            return {**_refused(data.index, code, str(error)), "record_errors": record_errors}
        except Exception:
            logger.exception("append_failed", topic=str(topic_key(requested)), partition=data.index)
            return _refused(data.index, ErrorCode.unknown_server_error)
        answer = {
            "index": data.index,
            "error_code": ErrorCode.none,
            "base_offset": info.first_offset,
            "log_append_time": info.log_append_time_ms,
            "log_start_offset": info.log_start_offset,
            "record_errors": (),
        }
        if acks_all:
            commits.add(hosted, info.last_offset, epoch, partial(_set_outcome, answer))
        if info.size_bytes:
            produced(hosted.topic_id_partition.topic, info.size_bytes)
        return answer

    def _leader_or_refusal(
        self, body: Any, requested: Any, data: Any
    ) -> Partition | TopicInfo | ErrorCode:
        """A diskless partition needs no leader here, and yields its topic."""
        refusal = _refuse(body, data)
        if refusal is not ErrorCode.none:
            return refusal
        topic = self._services.topic_of(requested)
        if getattr(topic or requested, "name", None) in INTERNAL_TOPICS:
            return ErrorCode.invalid_topic_exception
        if topic is None:
            by_id = hasattr(requested, "topic_id")
            return ErrorCode.unknown_topic_id if by_id else ErrorCode.unknown_topic_or_partition
        if is_diskless(topic) and topic.partition(data.index) is not None:
            return topic
        return self._services.partitions.leader(topic.name, data.index)


def _refuse(body: Any, data: Any) -> ErrorCode:
    """The request-level error, if any."""
    if body.acks not in _ACKS:
        return ErrorCode.invalid_required_acks
    return ErrorCode.invalid_record if data.records is None else ErrorCode.none


async def _when_committed(
    commits: PendingCommits,
    stored: asyncio.Future[Any] | None,
    finish: Callable[[], None],
    response: Answer,
) -> Answer:
    await commits.wait()
    if stored is not None:
        await asyncio.shield(stored)
    finish()
    return response


def _set_outcome(response: dict[str, Any], outcome: ErrorCode) -> None:
    if outcome is not ErrorCode.none:
        response.update(error_code=outcome, base_offset=-1)


def _close_on_failure(topics: list[dict[str, Any]]) -> None:
    for topic in topics:
        for partition in topic["partition_responses"]:
            code = partition["error_code"]
            if code is not ErrorCode.none:
                raise InvalidRequestError(
                    f"{code.name} with acks=0: closing the connection to notify the producer"
                )


def _refused(index: int, code: ErrorCode, message: str | None = None) -> dict[str, Any]:
    return {
        "index": index,
        "error_code": code,
        "base_offset": -1,
        "record_errors": (),
        "error_message": message,
    }
