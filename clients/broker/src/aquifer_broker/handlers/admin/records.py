"""DeleteRecords and OffsetForLeaderEpoch.

The log start of a coordinated partition is kept in the coordinator's journal, and that of any other
partition by its leader. A broker's in-memory log of a coordinated partition may lag behind the
journal, so both handlers first let it catch up. `behind` holds the partitions that did not catch up
in time.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Container
from dataclasses import dataclass
from functools import partial
from typing import Any

import structlog
from aquifer_core.cluster_metadata.metadata_topic import TopicState, state_of
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import AquiferError, UnavailableError
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import Sequencer, kind_of_log
from aquifer_broker.handlers.services import INTERNAL_TOPICS, ApiHandler
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.hosting.read_only import ReadOnlyPartition
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.hosting.source_log import Positions
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.messages.requests import (
    DeleteRecordsRequest,
    DeleteRecordsTopic,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
)
from aquifer_broker.protocol.messages.responses import (
    DeleteRecordsPartitionResult,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
    OffsetForLeaderEpochEndOffset,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
)

logger = structlog.get_logger(__name__)

_TO_HIGH_WATERMARK = -1
_CONCURRENT_WRITES = 16

_Key = tuple[str, int]


_Results = dict[_Key, int | ErrorCode]
"""The low watermark, or the error, of each partition."""


@dataclass(frozen=True, slots=True)
class _Deletion[P: Partition]:
    """A new log start that has passed Kafka's checks."""

    partition: P
    leader_epoch: int
    offset: int


class DeleteRecordsHandler(ApiHandler):
    """Handles DeleteRecords v0 to v2."""

    async def __call__(self, call: Call[DeleteRecordsRequest]) -> DeleteRecordsResponse:
        """Raises the partitions' log starts durably, and returns their low watermarks.

        It waits until the followers have the new starts and, for tiered logs, until the bucket has
        them too. The remote data is deleted later.
        """
        deadline_s = asyncio.get_running_loop().time() + millis(call.body.timeout) / 1000
        # As in Kafka, the last offset of a repeated partition counts.
        offsets = {
            (topic.name, partition.partition_index): partition.offset
            for topic in call.body.topics
            for partition in topic.partitions
        }
        behind = await self._services.partitions.catch_up(
            (name, (index,)) for name, index in offsets if self._may_delete(name)
        )
        results: _Results = {}
        # The deletions that pass the checks, by who keeps the log start: coordinator or leader.
        admitted: dict[Sequencer, dict[_Key, _Deletion[Any]]] = defaultdict(dict)
        new_starts = []
        for key, offset in offsets.items():
            deletion = self._admit(key, offset, behind)
            if isinstance(deletion, ErrorCode):
                results[key] = deletion
            else:
                admitted[kind_of_log(deletion.partition.log).sequencer][key] = deletion
                new_starts.append((deletion.partition.topic_id_partition, deletion.offset))
            await call.pace.pause()
        # The audit is told first, so that it does not take the deleted records for lost.
        await self._services.logs.declare_starts(new_starts)
        results |= await self._delete_in_journal(admitted[Sequencer.BATCH_COORDINATOR])
        results |= await self._delete_at_leaders(admitted[Sequencer.LEADER], call, deadline_s)
        tiered_deletions = {
            key: deletion
            for deletions in admitted.values()
            for key, deletion in deletions.items()
            if not isinstance(results[key], ErrorCode) and deletion.partition.log.tiering_enabled
        }
        if tiered_deletions:
            is_in_bucket = await self._await_starts_in_bucket(tiered_deletions.values(), deadline_s)
            if not is_in_bucket:
                results |= dict.fromkeys(tiered_deletions, ErrorCode.request_timed_out)

        def answer(topic: DeleteRecordsTopic) -> DeleteRecordsTopicResult:
            indexes = (partition.partition_index for partition in topic.partitions)
            partitions = [_result(index, results[topic.name, index]) for index in indexes]
            return {"name": topic.name, "partitions": partitions}

        return {"topics": await call.pace.map(answer, call.body.topics)}

    def _may_delete(self, topic: str) -> bool:
        holds_segment_metadata = (
            state_of(self._services.view.topic(topic)) is not TopicState.RETIRED
        )
        return not (topic in INTERNAL_TOPICS or holds_segment_metadata)

    def _admit(
        self, key: _Key, offset: int, behind: Container[_Key]
    ) -> _Deletion[Partition] | ErrorCode:
        """Makes Kafka's checks on one partition's deletion, and returns the deletion or its error."""
        topic, _ = key
        if not self._may_delete(topic):
            return ErrorCode.invalid_topic_exception
        if key in behind:
            return ErrorCode.not_leader_or_follower
        if isinstance(hosted := self._services.partitions.serving(*key), ErrorCode):
            return hosted
        log = hosted.log
        is_only_compacted = log.config.compact and not log.config.delete
        if log.config.is_linked or is_only_compacted:  # A link's topic is read-only.
            return ErrorCode.policy_violation
        if offset == _TO_HIGH_WATERMARK:
            offset = log.high_watermark
        elif not 0 <= offset <= log.high_watermark:
            return ErrorCode.offset_out_of_range
        return _Deletion(hosted, hosted.leader_epoch, offset)

    async def _await_starts_in_bucket(
        self, deletions: Collection[_Deletion[Partition]], deadline_s: float
    ) -> bool:
        """Waits until the bucket records the new log starts; returns False on a timeout or failure.

        Once the bucket has the log starts, no rebuild of the database brings the records back. The
        deletions stay in effect even if this fails, so disks can be freed while the store is down.
        """
        remote, writes = self._services.remote, asyncio.Semaphore(_CONCURRENT_WRITES)

        async def record(deletion: _Deletion[Partition]) -> None:
            log = deletion.partition.log
            # A coordinated log's start reaches the bucket in the journal's mirror. A replica's
            # start goes to the metadata service, and reaches the bucket in the cluster manifest.
            await log.await_mirror()
            if remote is not None and isinstance(deletion.partition, Replica):
                async with writes:
                    await remote.record_log_start(log, deletion.leader_epoch)

        try:
            async with asyncio.timeout_at(deadline_s):
                await gather_all(map(record, deletions))
                await self._services.metadata.await_manifest()
        except (AquiferError, TimeoutError) as error:
            logger.warning("deletion_not_in_bucket", error=str(error) or "timed out")
            return False
        return True

    async def _delete_in_journal(self, deletions: dict[_Key, _Deletion[Partition]]) -> _Results:
        """Raises the log starts of coordinated partitions, and returns each new start or error.

        They are raised concurrently, so that they reach the journal together.
        """

        async def delete(hosted: Partition, offset: int) -> int | ErrorCode:
            try:
                await hosted.log.increase_log_start_offset(offset, reason="DeleteRecords")
            except UnavailableError:
                return ErrorCode.request_timed_out
            if hosted.is_leader and (remote := self._services.remote) is not None:
                # The partition's home schedules the deletion of the remote segments.
                remote.log_start_raised(hosted.log, hosted.leader_epoch)
            return hosted.log.log_start_offset

        async with asyncio.TaskGroup() as group:
            tasks = {
                key: group.create_task(delete(deletion.partition, deletion.offset))
                for key, deletion in deletions.items()
            }
        return {key: task.result() for key, task in tasks.items()}

    async def _delete_at_leaders(
        self, deletions: dict[_Key, _Deletion[Replica]], call: Call, deadline_s: float
    ) -> _Results:
        """Raises the log starts of replicated partitions, and returns each low watermark or error.

        The new starts are checkpointed on disk, and then awaited on the followers.
        """
        results: _Results = {}
        for key, deletion in deletions.items():
            if error := await self._raise_start(deletion):
                results[key] = error
            await call.pace.pause()
        raised = [key for key in deletions if key not in results]
        if not raised:
            return results
        try:
            await self._services.logs.write_checkpoints()
        except AquiferError:
            return results | dict.fromkeys(raised, ErrorCode.kafka_storage_error)
        for key in raised:
            results[key] = await _low_watermark(deletions[key], deadline_s)
            await call.pace.pause()
        return results

    async def _raise_start(self, deletion: _Deletion[Replica]) -> ErrorCode:
        """Raises the log start of one partition that this broker leads, and returns the error code.

        A partition whose writes are sealed for a conversion is refused like one with another
        leader.
        """
        hosted, epoch, offset = deletion.partition, deletion.leader_epoch, deletion.offset
        log = hosted.log
        try:
            if offset > max(log.recovery_point, log.log_start_offset):
                # The log start is stored apart from the log. If a power failure left the log ending
                # below that start, new records would count as deleted.
                await log.flush()
            if hosted.is_sealed or not hosted.leads_in(epoch):
                return ErrorCode.not_leader_or_follower
            if await log.increase_log_start_offset(offset, reason="DeleteRecords"):
                remote = self._services.remote
                if remote is not None and log.tiering_enabled:
                    remote.log_start_raised(log, epoch)
        except AquiferError as failure:
            return error_code_of(failure, unavailable=ErrorCode.kafka_storage_error)
        except Exception:
            logger.exception("delete_records_failed", partition=str(hosted.topic_id_partition))
            return ErrorCode.unknown_server_error
        return ErrorCode.none


async def _low_watermark(deletion: _Deletion[Replica], deadline_s: float) -> int | ErrorCode:
    """Waits until every live replica has the new log start; returns the low watermark or an error."""
    partition, epoch = deletion.partition, deletion.leader_epoch
    try:
        async with asyncio.timeout_at(deadline_s):
            await partition.wait_until(
                lambda: not partition.leads_in(epoch) or partition.low_watermark >= deletion.offset
            )
    except TimeoutError:
        return ErrorCode.request_timed_out
    if not partition.leads_in(epoch):
        return ErrorCode.not_leader_or_follower
    return partition.low_watermark if partition.log.is_online else ErrorCode.kafka_storage_error


def _result(index: int, result: int | ErrorCode) -> DeleteRecordsPartitionResult:
    if isinstance(result, ErrorCode):
        return {"partition_index": index, "low_watermark": -1, "error_code": result}
    return {"partition_index": index, "low_watermark": result, "error_code": ErrorCode.none}


class OffsetForLeaderEpochHandler(ApiHandler):
    """Handles OffsetForLeaderEpoch v2 to v4 from the leader epoch cache."""

    async def __call__(
        self, call: Call[OffsetForLeaderEpochRequest]
    ) -> OffsetForLeaderEpochResponse:
        """Return the end offsets of leader epochs."""
        behind = await self._services.partitions.catch_up(
            (topic.topic, (partition.partition for partition in topic.partitions))
            for topic in call.body.topics
        )
        topics: list[OffsetForLeaderTopicResult] = []
        for requested in call.body.topics:
            look_up = partial(self._partition, call.client.positions, behind, requested.topic)
            partitions = await call.pace.map(look_up, requested.partitions)
            topics.append({"topic": requested.topic, "partitions": partitions})
            await call.pace.pause()
        return {"topics": topics}

    def _partition(
        self,
        positions: Positions,
        behind: Container[_Key],
        topic: str,
        requested: OffsetForLeaderPartition,
    ) -> OffsetForLeaderEpochEndOffset:
        """Returns the end offset of the requested leader epoch in one partition, or an error.

        `positions` is what a read replica remembers of this client's connection.
        """
        hosted = self._services.partitions.serving(
            topic, requested.partition, requested.current_leader_epoch
        )
        if (topic, requested.partition) in behind:
            hosted = ErrorCode.not_leader_or_follower
        if isinstance(hosted, ErrorCode):
            return {"partition": requested.partition, "error_code": hosted}
        is_current_epoch = requested.leader_epoch == hosted.leader_epoch
        # `writes_batches` is False in a read replica and for a linked topic, whose batches carry
        # the leader epochs of the source cluster.
        if is_current_epoch and hosted.writes_batches:
            epoch, end_offset = hosted.leader_epoch, hosted.log.log_end_offset
        elif not is_current_epoch and isinstance(hosted, ReadOnlyPartition):
            # A read replica answers with its source cluster's epochs. If it does not know the
            # requested epoch yet, the client must ask again.
            found = hosted.source.checked_epoch_end(positions, requested.leader_epoch)
            if found is None:
                return {
                    "partition": requested.partition,
                    "error_code": ErrorCode.not_leader_or_follower,
                }
            epoch, end_offset = found
        else:
            epoch, end_offset = hosted.end_offset_for_epoch(requested.leader_epoch)
        return {
            "partition": requested.partition,
            "error_code": ErrorCode.none,
            "leader_epoch": epoch,
            "end_offset": end_offset,
        }
