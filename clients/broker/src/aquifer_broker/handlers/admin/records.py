"""DeleteRecords and OffsetForLeaderEpoch."""

import asyncio
from collections.abc import Container
from dataclasses import dataclass
from functools import partial
from typing import Any

import structlog
from aquifer_core.cluster_metadata.metadata_topic import TopicState, state_of
from aquifer_core.errors import AquiferError, UnavailableError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.services import INTERNAL_TOPICS, BrokerServices
from aquifer_broker.log.base import Log
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.replication.partition import Partition
from aquifer_broker.replication.replica import Replica

logger = structlog.get_logger(__name__)

_TO_HIGH_WATERMARK = -1

_Key = tuple[str, int]


@dataclass(frozen=True, slots=True)
class _Deletion:
    """A log start that the leader raises."""

    partition: Replica
    leader_epoch: int
    offset: int

    async def low_watermark(self, deadline_s: float) -> int | ErrorCode:
        """Waits until every live replica has raised its log start too."""
        partition, epoch = self.partition, self.leader_epoch
        try:
            async with asyncio.timeout_at(deadline_s):
                await partition.wait_until(
                    lambda: not partition.leads_in(epoch) or partition.low_watermark >= self.offset
                )
        except TimeoutError:
            return ErrorCode.request_timed_out
        if not partition.leads_in(epoch):
            return ErrorCode.not_leader_or_follower
        return partition.low_watermark if partition.log.is_online else ErrorCode.kafka_storage_error


class DeleteRecordsHandler:
    """Handles DeleteRecords v0 to v2."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services

    async def __call__(self, call: Call) -> Answer:
        """Raises log starts durably and waits for the followers; remote data is deleted later."""
        deadline_s = asyncio.get_running_loop().time() + millis(call.body.timeout) / 1000
        # As in Kafka, the last offset of a repeated partition counts.
        offsets = {
            (topic.name, partition.partition_index): partition.offset
            for topic in call.body.topics
            for partition in topic.partitions
        }
        results = await self._delete_coordinated(offsets)
        offsets = {key: offset for key, offset in offsets.items() if key not in results}
        admitted = await call.pace.map(self._admit, list(offsets.items()))
        await self._services.logs.declare_starts(
            [
                (deletion.partition.topic_id_partition, deletion.offset)
                for deletion in admitted
                if isinstance(deletion, _Deletion)
            ]
        )
        deletions = []
        for wanted in admitted:
            deletions.append(
                await self._delete(wanted) if isinstance(wanted, _Deletion) else wanted
            )
            await call.pace.pause()
        for key, deletion in zip(offsets, await self._checkpointed(deletions), strict=True):
            results[key] = await _deletion_result(key[1], deletion, deadline_s)
            await call.pace.pause()

        def answer(topic: Any) -> dict[str, Any]:
            partitions = [
                results[topic.name, partition.partition_index] for partition in topic.partitions
            ]
            return {"name": topic.name, "partitions": partitions}

        return {"topics": await call.pace.map(answer, call.body.topics)}

    async def _delete_coordinated(self, offsets: dict[_Key, int]) -> dict[_Key, dict[str, Any]]:
        """The results of the coordinated partitions. All their log starts reach the journal together."""
        partitions = self._services.partitions
        offsets = {key: offset for key, offset in offsets.items() if self._may_delete(key[0])}
        behind = await partitions.catch_up((name, (index,)) for name, index in offsets)
        tasks = {}
        async with asyncio.TaskGroup() as group:
            for key, offset in offsets.items():
                hosted = partitions.get(*key)
                if key not in behind and hosted is not None and hosted.log.config.is_coordinated:
                    tasks[key] = group.create_task(self._raise_in_journal(hosted, offset))
        results = {key: _result(key[1], task.result()) for key, task in tasks.items()}
        return results | {key: _result(key[1], ErrorCode.not_leader_or_follower) for key in behind}

    async def _raise_in_journal(self, hosted: Partition, offset: int) -> int | ErrorCode:
        log, remote = hosted.log, self._services.remote
        if remote is None or not hosted.serves_consumers:
            return ErrorCode.not_leader_or_follower
        if isinstance(start := _new_start(log, offset), ErrorCode):
            return start
        await self._services.logs.declare_starts([(hosted.topic_id_partition, start)])
        try:
            await log.increase_log_start_offset(start, reason="DeleteRecords")
        except UnavailableError:
            return ErrorCode.request_timed_out
        if hosted.is_leader:
            remote.log_start_raised(log, hosted.leader_epoch)
        return log.log_start_offset

    async def _checkpointed(
        self, deletions: list[_Deletion | ErrorCode]
    ) -> list[_Deletion | ErrorCode]:
        try:
            if any(isinstance(deletion, _Deletion) for deletion in deletions):
                await self._services.logs.write_checkpoints()
        except AquiferError:
            failed = ErrorCode.kafka_storage_error
            return [
                failed if isinstance(deletion, _Deletion) else deletion for deletion in deletions
            ]
        return deletions

    def _may_delete(self, topic: str) -> bool:
        holds_metadata = state_of(self._services.view.topic(topic)) is not TopicState.RETIRED
        return not (topic in INTERNAL_TOPICS or holds_metadata)

    def _admit(self, wanted: tuple[_Key, int]) -> _Deletion | ErrorCode:
        (topic, partition), offset = wanted
        if not self._may_delete(topic):
            return ErrorCode.invalid_topic_exception
        hosted = self._services.partitions.leader(topic, partition)
        if isinstance(hosted, ErrorCode):
            return hosted
        if isinstance(start := _new_start(hosted.log, offset), ErrorCode):
            return start
        return _Deletion(hosted, hosted.leader_epoch, start)

    async def _delete(self, deletion: _Deletion) -> _Deletion | ErrorCode:
        try:
            return await self._raise_start(deletion)
        except AquiferError as failure:
            return error_code_of(failure, unavailable=ErrorCode.kafka_storage_error)
        except Exception:
            logger.exception(
                "delete_records_failed", partition=str(deletion.partition.topic_id_partition)
            )
            return ErrorCode.unknown_server_error

    async def _raise_start(self, deletion: _Deletion) -> _Deletion | ErrorCode:
        hosted, epoch, offset = deletion.partition, deletion.leader_epoch, deletion.offset
        log = hosted.log
        if offset > max(log.recovery_point, log.log_start_offset):
            # The log start is stored elsewhere. If a power failure left the log ending below it,
            # new records would count as deleted.
            await log.flush()
        if hosted.is_sealed or not hosted.leads_in(epoch):
            return ErrorCode.not_leader_or_follower
        if await log.increase_log_start_offset(offset, reason="DeleteRecords"):
            remote = self._services.remote
            if remote is not None and log.tiering_enabled:
                remote.log_start_raised(log, epoch)
        return deletion


def _new_start(log: Log, offset: int) -> int | ErrorCode:
    """The log start offset that a request asks for, after Kafka's checks."""
    if log.config.compact and not log.config.delete:
        return ErrorCode.policy_violation
    if offset == _TO_HIGH_WATERMARK:
        return log.high_watermark
    return offset if 0 <= offset <= log.high_watermark else ErrorCode.offset_out_of_range


async def _deletion_result(
    index: int, deletion: _Deletion | ErrorCode, deadline_s: float
) -> dict[str, Any]:
    if isinstance(deletion, ErrorCode):
        return _result(index, deletion)
    return _result(index, await deletion.low_watermark(deadline_s))


def _result(index: int, result: int | ErrorCode) -> dict[str, Any]:
    if isinstance(result, ErrorCode):
        return {"partition_index": index, "low_watermark": -1, "error_code": result}
    return {"partition_index": index, "low_watermark": result, "error_code": ErrorCode.none}


class OffsetForLeaderEpochHandler:
    """Handles OffsetForLeaderEpoch v2 to v4 from the leader epoch cache."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services

    async def __call__(self, call: Call) -> Answer:
        """Return the end offsets of leader epochs."""
        behind = await self._services.partitions.catch_up(
            (topic.topic, (partition.partition for partition in topic.partitions))
            for topic in call.body.topics
        )
        topics = []
        for requested in call.body.topics:
            look_up = partial(self._partition, behind, requested.topic)
            partitions = await call.pace.map(look_up, requested.partitions)
            topics.append({"topic": requested.topic, "partitions": partitions})
            await call.pace.pause()
        return {"topics": topics}

    def _partition(self, behind: Container[_Key], topic: str, requested: Any) -> dict[str, Any]:
        hosted = self._services.partitions.serving(
            topic, requested.partition, requested.current_leader_epoch
        )
        if (topic, requested.partition) in behind:
            hosted = ErrorCode.not_leader_or_follower
        answer: dict[str, Any] = {"partition": requested.partition}
        if isinstance(hosted, ErrorCode):
            return {**answer, "error_code": hosted}
        if requested.leader_epoch == hosted.leader_epoch and hosted.writes_batches:
            epoch, end_offset = hosted.leader_epoch, hosted.log.log_end_offset
        else:
            epoch, end_offset = hosted.end_offset_for_epoch(requested.leader_epoch)
        return {
            **answer,
            "error_code": ErrorCode.none,
            "leader_epoch": epoch,
            "end_offset": end_offset,
        }
