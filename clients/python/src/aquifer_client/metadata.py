"""The RemoteLogMetadataManager over gRPC."""

from collections.abc import AsyncGenerator, AsyncIterator, Collection, Mapping, Sequence
from contextlib import aclosing

import structlog
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as pb
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.capabilities.log_start import RecordedLogStart
from aquifer_core.capabilities.partition_summary import PartitionSummary
from aquifer_core.capabilities.segment_replacement import Replacement
from aquifer_core.capabilities.segment_run import SegmentRun
from aquifer_core.capabilities.task_pauses import PauseTarget, TaskPause
from aquifer_core.errors import ErrorReason, RemoteStorageUnavailableError, UnavailableError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import (
    PartitionChange,
    RemoteLogMetadataManager,
    RetentionPlan,
    RetentionPolicy,
    SegmentEvent,
)
from aquifer_core.segment import (
    RemoteLogSegmentMetadata,
    RemoteLogSegmentMetadataUpdate,
    RemotePartitionDeleteMetadata,
)
from aquifer_rpc import convert
from aquifer_rpc.client.calls import FOREVER
from aquifer_rpc.client.halving import in_halves_if_too_large
from aquifer_rpc.convert.replacement import replacement_to_pb

from aquifer_client.connected import Connection, configured
from aquifer_client.leadership import leadership_requests, stop_requests
from aquifer_client.partition_summaries import summaries_from_pb, summaries_request
from aquifer_client.segment_changes import SegmentChanges
from aquifer_client.services.metadata import MetadataServiceClient, deletions_request

logger = structlog.get_logger(__name__)


class GrpcRemoteLogMetadataManager(RemoteLogMetadataManager):
    """A RemoteLogMetadataManager backed by the metadata service; any replica serves any call.

    It also implements the optional interfaces (*capabilities*) `PartitionSummaries`,
    `SegmentReplacement` and `TaskPauses`. A `lineage` has the start offset of each of the leader's
    epochs.
    """

    def __init__(self) -> None:
        self._connection = Connection()
        self._made_client: MetadataServiceClient | None = None
        self._made_changes: SegmentChanges | None = None

    async def configure(self, configs: Mapping[str, str]) -> None:
        """Connects; see `RemoteRoleConfig` for the keys.

        Raises:
            InvalidConfigurationError: the properties are invalid, or it is already configured.
        """
        channel = self._connection.open(configs)
        self._made_client = MetadataServiceClient(channel)
        self._made_changes = SegmentChanges(self._made_client)

    async def add_remote_log_segment_metadata(
        self, metadata: RemoteLogSegmentMetadata, *, leader_epoch: int | None = None
    ) -> None:
        request = pb.AddRemoteLogSegmentMetadataRequest(
            metadata=convert.segment_metadata_to_pb(metadata), leader_epoch=leader_epoch
        )
        await self._changes.record(pb.SegmentChange(add=request))

    async def update_remote_log_segment_metadata(
        self, update: RemoteLogSegmentMetadataUpdate, *, leader_epoch: int | None = None
    ) -> None:
        request = pb.UpdateRemoteLogSegmentMetadataRequest(
            update=convert.segment_update_to_pb(update), leader_epoch=leader_epoch
        )
        await self._changes.record(pb.SegmentChange(update=request))

    async def record_deletions(
        self, topic_id_partition: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
    ) -> bool:
        request = deletions_request(topic_id_partition, ids, step)
        return await self._changes.record(pb.SegmentChange(deletions=request))

    async def remote_log_segment_metadata(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        answer = await self._metadata.get_remote_log_segment_metadata(
            topic_id_partition=convert.tip_to_pb(topic_id_partition),
            leader_epoch=leader_epoch,
            offset=offset,
        )
        if not answer.HasField("metadata"):
            return None
        return convert.segment_metadata_from_pb(answer.metadata)

    async def highest_offset_for_epoch(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int
    ) -> int | None:
        answer = await self._metadata.get_highest_offset_for_epoch(
            topic_id_partition=convert.tip_to_pb(topic_id_partition), leader_epoch=leader_epoch
        )
        return answer.offset if answer.HasField("offset") else None

    async def put_remote_partition_delete_metadata(
        self, metadata: RemotePartitionDeleteMetadata
    ) -> None:
        request = convert.partition_delete_to_pb(metadata)
        await self._changes.record(pb.SegmentChange(partition_deletion=request))

    async def list_partition_deletions(self) -> AsyncIterator[RemotePartitionDeleteMetadata]:
        deadline_s = self._connection.config.stream_deadline_s
        listing = self._metadata.list_partition_deletions.within(deadline_s)
        async with listing.open() as pages:
            async for page in pages:
                for deletion in page.partitions:
                    yield convert.partition_delete_from_pb(deletion)

    def list_remote_log_segments(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int | None = None
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        request = pb.ListRemoteLogSegmentsRequest(
            topic_id_partition=convert.tip_to_pb(topic_id_partition), leader_epoch=leader_epoch
        )
        return self._stream_segments(request)

    async def list_remote_log_segments_from(
        self, topic_id_partition: TopicIdPartition, start_offset: int
    ) -> AsyncIterator[RemoteLogSegmentMetadata]:
        request = pb.ListRemoteLogSegmentsRequest(
            topic_id_partition=convert.tip_to_pb(topic_id_partition), from_start_offset=start_offset
        )
        async with aclosing(self._stream_segments(request)) as listing:
            async for segment in listing:
                if segment.start_offset >= start_offset:  # a service may ignore the start offset
                    yield segment

    async def _stream_segments(
        self, request: pb.ListRemoteLogSegmentsRequest
    ) -> AsyncGenerator[RemoteLogSegmentMetadata]:
        deadline_s = self._connection.config.stream_deadline_s
        listing = self._metadata.list_remote_log_segments.within(deadline_s)
        pages = listing.send(request)
        async with aclosing(pages):
            async for page in pages:
                for segment in page.segments:
                    yield convert.segment_metadata_from_pb(segment)

    async def remote_log_size(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> int:
        response = await self._metadata.get_remote_log_size(
            topic_id_partition=convert.tip_to_pb(topic_id_partition), leader_epoch=leader_epoch
        )
        return response.size_bytes

    async def next_segment_with_txn_index(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int
    ) -> RemoteLogSegmentMetadata | None:
        answer = await self._metadata.get_next_segment_with_txn_index(
            topic_id_partition=convert.tip_to_pb(topic_id_partition),
            leader_epoch=leader_epoch,
            offset=offset,
        )
        if not answer.HasField("metadata"):
            return None
        return convert.segment_metadata_from_pb(answer.metadata)

    async def segment_run(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, offset: int, max_bytes: int
    ) -> SegmentRun:
        """Returns the consecutive finished segments of an epoch from `offset` on, up to about `max_bytes`."""
        answer = await self._metadata.get_segment_run(
            topic_id_partition=convert.tip_to_pb(topic_id_partition),
            leader_epoch=leader_epoch,
            offset=offset,
            max_bytes=max_bytes,
        )
        return SegmentRun(
            segments=tuple(map(convert.segment_metadata_from_pb, answer.segments)),
            may_have_transactions=answer.may_have_transactions,
        )

    async def find_segment_for_timestamp(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: Mapping[int, int],
        timestamp_ms: int,
        min_end_offset: int = 0,
    ) -> RemoteLogSegmentMetadata | None:
        answer = await self._metadata.find_segment_for_timestamp(
            topic_id_partition=convert.tip_to_pb(topic_id_partition),
            lineage=convert.lineage_to_pb(lineage),
            timestamp_ms=timestamp_ms,
            min_end_offset=min_end_offset,
        )
        if not answer.HasField("metadata"):
            return None
        return convert.segment_metadata_from_pb(answer.metadata)

    async def list_retention_candidates(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: Mapping[int, int],
        policy: RetentionPolicy,
        now_ms: int,
    ) -> RetentionPlan:
        answer = await self._metadata.list_retention_candidates(
            topic_id_partition=convert.tip_to_pb(topic_id_partition),
            lineage=convert.lineage_to_pb(lineage),
            policy=convert.retention_policy_to_pb(policy),
            now_ms=now_ms,
        )
        return convert.retention_plan_from_pb(answer)

    async def partition_summaries(
        self, partitions: Sequence[tuple[TopicIdPartition, int | None]]
    ) -> list[PartitionSummary | None]:
        """Returns each partition's summary, or None if the version given with the partition is still current.

        This implements the capability `PartitionSummaries`.
        """
        return await in_halves_if_too_large(self._summarize, partitions)

    async def _summarize(
        self, partitions: Sequence[tuple[TopicIdPartition, int | None]]
    ) -> list[PartitionSummary | None]:
        answer = await self._metadata.summarize_partitions.send(summaries_request(partitions))
        return summaries_from_pb(answer, len(partitions))

    async def replacement_obstacle(
        self, topic_id_partition: TopicIdPartition, *, compacts: bool
    ) -> str:
        """Returns what prevents the replacement of the partition's segments, or "" if nothing does.

        This implements the capability `SegmentReplacement`.
        """
        response = await self._metadata.get_replacement_obstacle(
            topic_id_partition=convert.tip_to_pb(topic_id_partition), compacts=compacts
        )
        return response.obstacle

    async def begin_replacement(self, replacement: Replacement) -> int:
        """Begins a `SegmentReplacement`, and returns the generation with which its output must be uploaded."""
        response = await self._metadata.begin_replacement(
            replacement=replacement_to_pb(replacement)
        )
        return response.generation

    async def commit_replacement(self, replacement: Replacement, *, keep_inputs_ms: int) -> None:
        """Implements the capability `SegmentReplacement`."""
        await self._metadata.commit_replacement(
            replacement=replacement_to_pb(replacement), keep_inputs_ms=keep_inputs_ms
        )

    async def pause_tasks(
        self, targets: Collection[PauseTarget], *, paused_by: str = "", reason: str = ""
    ) -> None:
        """Implements the capability `TaskPauses`."""
        partitions, topics = convert.pause_targets_to_pb(targets)
        await self._metadata.update_task_pauses(
            partitions=partitions, topics=topics, paused_by=paused_by, reason=reason
        )

    async def resume_tasks(self, targets: Collection[PauseTarget]) -> None:
        """Implements the capability `TaskPauses`."""
        partitions, topics = convert.pause_targets_to_pb(targets)
        await self._metadata.update_task_pauses(partitions=partitions, topics=topics, resume=True)

    async def list_task_pauses(self) -> AsyncIterator[TaskPause]:
        """Implements the capability `TaskPauses`."""
        for pause in await self._metadata.pauses():
            yield pause

    async def earliest_log_offset(self, topic_id_partition: TopicIdPartition) -> int | None:
        answer = await self._metadata.get_earliest_log_offset(
            topic_id_partition=convert.tip_to_pb(topic_id_partition)
        )
        return answer.offset if answer.HasField("offset") else None

    async def recorded_log_start(
        self, topic_id_partition: TopicIdPartition
    ) -> RecordedLogStart | None:
        """Returns the log start offset in metadata, with its leader epoch if known; None if none is recorded."""
        answer = await self._metadata.get_earliest_log_offset(
            topic_id_partition=convert.tip_to_pb(topic_id_partition), with_leader_epoch=True
        )
        if not answer.HasField("offset"):
            return None
        epoch = answer.leader_epoch if answer.HasField("leader_epoch") else None
        return RecordedLogStart(offset=answer.offset, leader_epoch=epoch)

    async def replace_log_start(
        self, topic_id_partition: TopicIdPartition, recorded: int, offset: int, leader_epoch: int
    ) -> None:
        """Sets the log start to `offset`. It may move down only if it still equals `recorded`."""
        await self._metadata.update_earliest_log_offset(
            topic_id_partition=convert.tip_to_pb(topic_id_partition),
            offset=offset,
            leader_epoch=leader_epoch,
            replaces=recorded,
        )

    async def update_earliest_log_offset(
        self, topic_id_partition: TopicIdPartition, offset: int, leader_epoch: int
    ) -> None:
        await self._metadata.update_earliest_log_offset(
            topic_id_partition=convert.tip_to_pb(topic_id_partition),
            offset=offset,
            leader_epoch=leader_epoch,
        )

    async def on_partition_leadership_changes(
        self, leaders: Mapping[TopicIdPartition, int], followers: Collection[TopicIdPartition]
    ) -> None:
        for request in leadership_requests(leaders, followers):
            await self._metadata.on_partition_leadership_changes.send(request)

    async def on_stop_partitions(self, partitions: Collection[TopicIdPartition]) -> None:
        for request in stop_requests(partitions):
            await self._metadata.on_stop_partitions.send(request)

    async def is_ready(self, topic_id_partition: TopicIdPartition) -> bool:
        response = await self._metadata.is_ready(
            topic_id_partition=convert.tip_to_pb(topic_id_partition)
        )
        return response.ready

    async def watch_partition(
        self, topic_id_partition: TopicIdPartition, from_version: int = 0
    ) -> AsyncIterator[PartitionChange]:
        """Yields the changes of a partition's metadata after `from_version`, indefinitely.

        An interrupted watch resumes on another replica after the last change. If an attempt fails
        before it has yielded any change, the error is raised instead.
        """
        version = from_version
        while True:
            has_progressed = False
            request = pb.WatchPartitionRequest(
                topic_id_partition=convert.tip_to_pb(topic_id_partition), from_version=version
            )
            answers = self._metadata.watch_partition.within(FOREVER).send(request)
            try:
                async with aclosing(answers):
                    async for answer in answers:
                        change = convert.partition_change_from_pb(answer)
                        version, has_progressed = change.version, True
                        yield change
                raise RemoteStorageUnavailableError("the watch ended", reason=ErrorReason.NOT_READY)
            except UnavailableError as error:
                if not has_progressed:
                    raise
                logger.info("watch_resumed", version=version, error=error.message)

    async def segment_history(self, segment_id: RemoteLogSegmentId) -> list[SegmentEvent]:
        return await self._metadata.segment_history(segment_id)

    async def close(self) -> None:
        await self._connection.close()

    @property
    def _metadata(self) -> MetadataServiceClient:
        return configured(self._made_client)

    @property
    def _changes(self) -> SegmentChanges:
        return configured(self._made_changes)
