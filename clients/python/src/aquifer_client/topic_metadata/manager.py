"""The RemoteLogMetadataManager on an internal topic (KIP-405)."""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Final

from aquifer.metadata.v1 import metadata_topic_record_pb2 as pb
from aquifer.metadata.v1.metadata_topic_service_pb2 import GetPartitionDeletionRequest
from aquifer_core.capabilities.log_start import RecordedLogStart
from aquifer_core.capabilities.partition_summary import MAX_SUMMARIES, PartitionSummary
from aquifer_core.capabilities.segment_run import SegmentRun
from aquifer_core.capabilities.task_pauses import PauseTarget, TaskPause
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import (
    InvalidConfigurationError,
    InvalidRequestError,
    StaleLeaderEpochError,
    UnavailableError,
)
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import (
    PartitionChange,
    RemoteLogMetadataManager,
    RetentionPlan,
    RetentionPolicy,
    SegmentEvent,
)
from aquifer_core.remote_log import segment_lifecycle as lifecycle
from aquifer_core.remote_log.retention import plan_retention
from aquifer_core.segment import (
    RemoteLogSegmentMetadata,
    RemoteLogSegmentMetadataUpdate,
    RemotePartitionDeleteMetadata,
)
from aquifer_rpc import convert
from aquifer_rpc.request_context import sampled_trace_id

from aquifer_client.connected import Connection
from aquifer_client.metadata import GrpcRemoteLogMetadataManager
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.topic_metadata.command_log import CommandLog
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_client.topic_metadata.partition_view import PartitionView, decode_segment
from aquifer_client.topic_metadata.records import Segment, Update

_WATCH_INTERVAL_S: Final = 0.2


class _BeingDeletedError(Exception):
    """The topic's copy of the deletion state may be outdated."""


class TopicBasedRemoteLogMetadataManager(RemoteLogMetadataManager):
    """Keeps segment metadata in a topic of the broker nodes, with a SQLite cache under `log.dir`.

    Pauses and partition deletions stay with the metadata service at `endpoints`, which starts and
    cancels a deletion in the same transaction as the change of the user's topic. A partition's
    deletion state is copied into the metadata topic, where it fences writes.
    """

    uses_metadata_topic = True

    def __init__(self) -> None:
        self._connection = Connection()
        self._service = GrpcRemoteLogMetadataManager()
        self._opened: CommandLog | None = None
        self._running = AsyncExitStack()

    @property
    def records_read(self) -> int:
        """Records of the topic that this instance has applied to its cache."""
        return self._log.records_read

    async def configure(self, configs: Mapping[str, str]) -> None:
        """Start without waiting for the topic; docs/side/metadata-topic.md lists the properties.

        Raises:
            InvalidConfigurationError: a property is invalid, or it is configured already.
        """
        config = TopicManagerConfig.parse(configs)
        channel = self._connection.open(config.service)
        self._running.push_async_callback(self._connection.close)
        self._control = MetadataServiceClient(channel)
        await self._service.configure(config.service)
        self._running.push_async_callback(self._service.close)
        self._opened = await self._running.enter_async_context(CommandLog(channel, config))

    async def add_remote_log_segment_metadata(
        self, metadata: RemoteLogSegmentMetadata, *, leader_epoch: int | None = None
    ) -> None:
        lifecycle.check_new_segment(metadata)
        if metadata.segment_size_bytes >= 2**31:
            raise InvalidRequestError("Kafka's metadata record format limits a segment to 2 GiB")
        await self._write_segment(
            convert.segment_metadata_to_pb(metadata), leader_epoch, "copy started"
        )

    async def update_remote_log_segment_metadata(
        self, update: RemoteLogSegmentMetadataUpdate, *, leader_epoch: int | None = None
    ) -> None:
        lifecycle.check_update_target(update)
        await self._write_segment(convert.segment_update_to_pb(update), leader_epoch, update.reason)

    async def remote_log_segment_metadata(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        return await self._read(
            topic_id_partition, lambda view: view.segment_at(leader_epoch, offset)
        )

    async def highest_offset_for_epoch(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int
    ) -> int | None:
        offsets = await self._read(topic_id_partition, PartitionView.highest_offsets)
        return offsets.get(leader_epoch)

    async def put_remote_partition_delete_metadata(
        self, metadata: RemotePartitionDeleteMetadata
    ) -> None:
        await self._prepare(metadata.topic_id_partition)
        await self._service.put_remote_partition_delete_metadata(metadata)
        await self._copy_deletion_state(metadata.topic_id_partition)

    def list_partition_deletions(self) -> AsyncIterator[RemotePartitionDeleteMetadata]:
        return self._service.list_partition_deletions()

    async def list_remote_log_segments(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int | None = None
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        async for segment in self.list_remote_log_segments_from(topic_id_partition, 0):
            if leader_epoch is None or leader_epoch in segment.segment_leader_epochs:
                yield segment

    async def list_remote_log_segments_from(
        self, topic_id_partition: TopicIdPartition, start_offset: int
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        async for page in self._log.pages(topic_id_partition, start_offset):
            for segment in page:
                yield segment

    async def remote_log_size(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> int:
        listing = self.list_remote_log_segments(topic_id_partition, leader_epoch)
        return sum([segment.segment_size_bytes async for segment in listing])

    async def next_segment_with_txn_index(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        return await self._read(
            topic_id_partition, lambda view: view.next_with_txn_index(leader_epoch, offset)
        )

    async def segment_run(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int, max_bytes: int
    ) -> SegmentRun:
        return await self._read(
            topic_id_partition, lambda view: view.run(leader_epoch, offset, max_bytes)
        )

    async def find_segment_for_timestamp(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: Mapping[int, int],
        timestamp_ms: int,
        min_end_offset: int = 0,
    ) -> RemoteLogSegmentMetadata | None:
        return await self._read(
            topic_id_partition,
            lambda view: view.by_timestamp(lineage, timestamp_ms, min_end_offset),
        )

    async def list_retention_candidates(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: Mapping[int, int],
        policy: RetentionPolicy,
        now_ms: int,
    ) -> RetentionPlan:
        encoded = await self._read(topic_id_partition, PartitionView.encoded_segments)
        segments = map(decode_segment, encoded)
        return await asyncio.to_thread(plan_retention, segments, lineage, policy, now_ms)

    async def earliest_log_offset(self, topic_id_partition: TopicIdPartition) -> int | None:
        return await self._read(topic_id_partition, lambda view: view.earliest_log_offset)

    async def recorded_log_start(
        self, topic_id_partition: TopicIdPartition
    ) -> RecordedLogStart | None:
        return await self._read(topic_id_partition, lambda view: view.recorded_log_start())

    async def replace_log_start(
        self, topic_id_partition: TopicIdPartition, recorded: int, offset: int, leader_epoch: int
    ) -> None:
        await self._prepare(topic_id_partition)
        await self._write_offsets(topic_id_partition, leader_epoch, offset, replaces=recorded)

    async def update_earliest_log_offset(
        self, topic_id_partition: TopicIdPartition, offset: int, leader_epoch: int
    ) -> None:
        await self._prepare(topic_id_partition)
        await self._write_offsets(topic_id_partition, leader_epoch, offset)

    async def partition_summaries(
        self, partitions: Sequence[tuple[TopicIdPartition, int | None]]
    ) -> list[PartitionSummary | None]:
        """Returns a summary for each partition that has changed, and None for each other one.

        Each element of `partitions` is a partition and the version of it that the caller knows.
        This implements the capability `PartitionSummaries`.
        """
        if len(partitions) > MAX_SUMMARIES:
            raise InvalidRequestError(f"a request is limited to {MAX_SUMMARIES} partitions")

        def if_changed(known: int | None, view: PartitionView) -> PartitionSummary | None:
            return None if view.version == known else view.summary()

        return await gather_all(
            self._read(tip, partial(if_changed, known)) for tip, known in partitions
        )

    async def pause_tasks(
        self, targets: Collection[PauseTarget], *, paused_by: str = "", reason: str = ""
    ) -> None:
        """Implements the capability `TaskPauses`."""
        await self._service.pause_tasks(targets, paused_by=paused_by, reason=reason)

    async def resume_tasks(self, targets: Collection[PauseTarget]) -> None:
        """Implements the capability `TaskPauses`."""
        await self._service.resume_tasks(targets)

    def list_task_pauses(self) -> AsyncIterator[TaskPause]:
        """Implements the capability `TaskPauses`."""
        return self._service.list_task_pauses()

    async def on_partition_leadership_changes(
        self, leaders: Mapping[TopicIdPartition, int], followers: Collection[TopicIdPartition]
    ) -> None:
        """Subscribe to the partitions' metadata and fence older leaders."""
        self._log.assigned.update(leaders, followers)
        if leaders:
            # The metadata service must know the leader epochs too. If a topic is created again with
            # the same id, its new leader epochs have to start above the old ones.
            await self._service.on_partition_leadership_changes(leaders, ())
            await gather_all(self._fence(tip, epoch) for tip, epoch in leaders.items())

    async def on_stop_partitions(self, partitions: Collection[TopicIdPartition]) -> None:
        """Unsubscribe. The cached metadata stays, and a later read catches up."""
        self._log.assigned.difference_update(partitions)

    async def is_ready(self, topic_id_partition: TopicIdPartition) -> bool:
        """Whether the cache catches up within `consume.wait.ms`."""
        try:
            await self._prepare(topic_id_partition)
        except UnavailableError:
            return False
        return True

    async def watch_partition(
        self, topic_id_partition: TopicIdPartition, from_version: int = 0
    ) -> AsyncIterator[PartitionChange]:
        while True:
            query = partial(PartitionView.changes, after_version=from_version)
            changes, from_version = await self._read(topic_id_partition, query)
            for change in changes:
                yield change
            if not changes:
                await asyncio.sleep(_WATCH_INTERVAL_S)

    async def segment_history(self, segment_id: RemoteLogSegmentId) -> list[SegmentEvent]:
        return await self._read(
            segment_id.topic_id_partition, lambda view: view.history(segment_id)
        )

    async def close(self) -> None:
        """Close the connections and the cache; idempotent."""
        await self._running.aclose()

    @property
    def _log(self) -> CommandLog:
        if self._opened is None:
            raise InvalidConfigurationError("not configured yet; call configure first")
        return self._opened

    async def _read[T](self, tip: TopicIdPartition, query: Callable[[PartitionView], T]) -> T:
        """Runs a query on a partition's cached metadata.

        If the cache shows the partition as being deleted, the metadata service may have cancelled
        that deletion since. The first read is then abandoned, the deletion state is refreshed from
        the service, and a second read runs the query.
        """

        def unless_being_deleted(view: PartitionView) -> T:
            if view.delete_state is not None:
                raise _BeingDeletedError
            return query(view)

        with suppress(_BeingDeletedError):
            return await self._log.read(tip, unless_being_deleted)
        await self._copy_deletion_state(tip)
        return await self._log.read(tip, query)

    async def _prepare(self, tip: TopicIdPartition) -> None:
        """Brings the partition's cache up to date, which includes noticing a deletion that was undone."""
        await self._read(tip, lambda _: None)

    async def _copy_deletion_state(self, tip: TopicIdPartition) -> None:
        """Copies a partition's deletion state from the metadata service into the metadata topic.

        Nothing is written if the topic has that state already. None means "not being deleted".
        """
        request = GetPartitionDeletionRequest(topic_id_partition=convert.tip_to_pb(tip))
        actual = await self._control.get_partition_deletion.send(request)
        in_service = convert.partition_delete_state_from_pb(actual.state) if actual.state else None
        in_topic = await self._log.read(tip, lambda view: view.delete_state)
        if in_service is not in_topic:
            command = pb.MetadataCommand(
                kind=pb.COMMAND_KIND_DELETION,
                topic_id_partition=request.topic_id_partition,
                delete_state=actual.state or None,
                delete_version=actual.version,
            )
            await self._log.write(tip, (command, None))

    async def _fence(self, tip: TopicIdPartition, leader_epoch: int) -> None:
        """Records a newer leader epoch for the partition, so that older leaders' writes are rejected."""
        current = await self._read(tip, lambda view: view.leader_epoch)
        if current is None or current < leader_epoch:
            with suppress(StaleLeaderEpochError):
                await self._write_offsets(tip, leader_epoch, None)

    async def _write_offsets(
        self,
        tip: TopicIdPartition,
        leader_epoch: int,
        earliest: int | None,
        *,
        replaces: int | None = None,
    ) -> None:
        """Writes a command that records a partition's leader epoch and log start offset.

        Args:
            earliest: The new log start offset, or None to record only the leader epoch.
            replaces: The log start can normally only rise. The command may lower it if the recorded
                log start still equals `replaces`.
        """
        command = pb.MetadataCommand(
            kind=pb.COMMAND_KIND_OFFSETS,
            topic_id_partition=convert.tip_to_pb(tip),
            leader_epoch=leader_epoch,
            earliest_log_offset=earliest,
            replaces=replaces,
        )
        await self._log.write(tip, (command, None))

    async def _write_segment(
        self, value: Segment | Update, leader_epoch: int | None, reason: str
    ) -> None:
        """Writes a new segment or a segment's update to the topic, and raises the error if it is rejected."""
        tip = convert.tip_from_pb(value.segment_id.topic_id_partition)
        command = pb.MetadataCommand(
            kind=pb.COMMAND_KIND_SEGMENT,
            leader_epoch=leader_epoch,
            reason=reason,
            trace_id=sampled_trace_id(),
        )
        await self._prepare(tip)
        await self._log.write(tip, (command, value))
