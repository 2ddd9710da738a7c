"""gRPC servicer of RemoteLogMetadataService."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import grpc.aio
from aquifer.common.v1 import partition_pb2
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as pb
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import (
    RemoteLogMetadataServiceServicer,
)
from aquifer_core.bounds import services as bounds
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.capabilities.partition_summary import PartitionSummaries
from aquifer_core.capabilities.task_pauses import TaskPauses
from aquifer_core.cluster_metadata.database_position import RECOVERY_HEADER
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import AquiferError, InvalidRequestError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc import convert
from aquifer_rpc.request_context import text_metadata
from aquifer_rpc.server.response_size import first_that_fit

from aquifer_metadata.domain.metadata_topic import SegmentOwnership
from aquifer_metadata.servicer.messages import in_pages
from aquifer_metadata.servicer.partition_summaries import summaries_from_request, summary_to_pb

# In quotes: the class is generic in its stub only.
type Context = grpc.aio.ServicerContext[Any, Any]


_RUN_BYTES = 1 << 20
"""The size limit of a run of segments. It leaves room in a fetch plan for one segment more, and
aborted transactions.
"""


class RemoteLogMetadataServicer(RemoteLogMetadataServiceServicer):
    """Serves a RemoteLogMetadataManager, with its partitions' summaries and the pauses of their tasks.

    A partition is *owned* if PostgreSQL holds its segment metadata. `_owned` converts a partition's
    message, and raises `PreconditionError` if the metadata topic holds the partition instead. `tip`
    stands for a `TopicIdPartition`.

    `on_partly_deleted` is called with each new segment that begins below its log's start, and with
    that start.
    """

    on_partly_deleted: Callable[[RemoteLogSegmentMetadata, int], Awaitable[None]] | None = None

    def __init__(
        self,
        manager: RemoteLogMetadataManager,
        ownership: SegmentOwnership | None = None,
        *,
        summaries: PartitionSummaries,
        pauses: TaskPauses,
    ) -> None:
        self._manager = manager
        self._summaries = summaries
        self._pauses = pauses
        self._ownership = ownership

    async def _check_owned(self, *partitions: TopicIdPartition, write: bool = False) -> None:
        if self._ownership is not None:
            await self._ownership.check(partitions, write=write)

    async def _owned(
        self, message: partition_pb2.TopicIdPartition, *, write: bool = False
    ) -> TopicIdPartition:
        tip = convert.tip_from_pb(message)
        await self._check_owned(tip, write=write)
        return tip

    async def _check_name_unless_stored(self, tip: TopicIdPartition) -> None:
        """Checks the topic name, but accepts an overlong one if the partition is already recorded.

        Stored by 0.2.0: partitions with longer names, which must still be able to expire and be
        deleted.
        """
        if len(tip.topic) > bounds.TOPIC_NAME.most:
            # The partition is recorded if it has any segment, or a deletion.
            async for _ in self._manager.list_remote_log_segments(tip):
                return
            async for deletion in self._manager.list_partition_deletions():
                if deletion.topic_id_partition == tip:
                    return
        bounds.check_topic_names(tip.topic)

    async def AddRemoteLogSegmentMetadata(
        self, request: pb.AddRemoteLogSegmentMetadataRequest, context: Context
    ) -> pb.AddRemoteLogSegmentMetadataResponse:
        """Records a new segment. A rebuild's request is exempt from the limits on names and epochs."""
        segment = convert.segment_metadata_from_pb(request.metadata)
        try:
            bounds.check_topic_names(segment.topic_id_partition.topic)
            bounds.SEGMENT_EPOCHS.check(len(segment.segment_leader_epochs))
        except InvalidRequestError:
            # Stored by 0.2.0: longer names, which a rebuild adds again.
            if RECOVERY_HEADER not in text_metadata(context.invocation_metadata()):
                raise
        await self._check_owned(segment.topic_id_partition, write=True)
        await self._manager.add_remote_log_segment_metadata(
            segment, leader_epoch=_leader_epoch(request)
        )
        # `segment_leader_epochs` maps each epoch to its first offset. A leader cuts its epochs off
        # at its log start. So if the first epoch begins after the segment's start, that offset is
        # the log start, and the segment's first records are already deleted.
        log_start = min(request.metadata.segment_leader_epochs.values())
        if log_start > segment.start_offset and self.on_partly_deleted:
            await self.on_partly_deleted(segment, log_start)
        return pb.AddRemoteLogSegmentMetadataResponse()

    async def UpdateRemoteLogSegmentMetadata(
        self, request: pb.UpdateRemoteLogSegmentMetadataRequest, context: object
    ) -> pb.UpdateRemoteLogSegmentMetadataResponse:
        update = convert.segment_update_from_pb(request.update)
        bounds.UPDATE_REASON.check(len(update.reason))
        await self._check_owned(update.segment_id.topic_id_partition, write=True)
        await self._manager.update_remote_log_segment_metadata(
            update, leader_epoch=_leader_epoch(request)
        )
        return pb.UpdateRemoteLogSegmentMetadataResponse()

    async def RecordSegmentDeletions(
        self, request: pb.RecordSegmentDeletionsRequest, context: object
    ) -> pb.RecordSegmentDeletionsResponse:
        """Records the same step of deletion, such as its start, for several segments of a partition.

        With `kafka_leader_epoch`, the epoch in which Apache Kafka disabled tiering, the step is
        fenced by that epoch.
        """
        bounds.DELETED_SEGMENTS.check(len(request.segment_ids))
        bounds.UPDATE_REASON.check(len(request.reason))
        ids = [convert.uuid_from_pb(text, "segment_ids") for text in request.segment_ids]
        is_fenced = request.HasField("kafka_leader_epoch")
        step = DeletionStep(
            state=convert.segment_state_from_pb(request.state),
            reason=request.reason,
            event_timestamp_ms=request.event_timestamp_ms,
            broker_id=request.broker_id if request.HasField("broker_id") else None,
            kafka_leader_epoch=request.kafka_leader_epoch if is_fenced else None,
            leader_epoch=_leader_epoch(request),
        )
        tip = await self._owned(request.topic_id_partition, write=True)
        await self._check_name_unless_stored(tip)
        return pb.RecordSegmentDeletionsResponse(
            is_recorded=await self._manager.record_deletions(tip, ids, step)
        )

    async def RecordSegmentChanges(
        self, request: pb.RecordSegmentChangesRequest, context: Context
    ) -> pb.RecordSegmentChangesResponse:
        bounds.SEGMENT_CHANGES.check(len(request.changes))
        outcomes = await gather_all(self._try_change(change, context) for change in request.changes)
        return pb.RecordSegmentChangesResponse(are_recorded=outcomes)

    async def _try_change(self, change: pb.SegmentChange, context: Context) -> bool:
        """Applies one change of a batch through its own RPC, and returns whether it was recorded.

        A change that is refused, or is of an unknown kind, does not fail the others.
        """
        try:
            match change.WhichOneof("change"):
                case "add":
                    await self.AddRemoteLogSegmentMetadata(change.add, context)
                case "update":
                    await self.UpdateRemoteLogSegmentMetadata(change.update, context)
                case "deletions":
                    response = await self.RecordSegmentDeletions(change.deletions, context)
                    return response.is_recorded
                case "partition_deletion":
                    await self.PutRemotePartitionDeleteMetadata(change.partition_deletion, context)
                case _:
                    return False
        except AquiferError:
            return False
        return True

    async def GetRemoteLogSegmentMetadata(
        self, request: pb.GetRemoteLogSegmentMetadataRequest, context: object
    ) -> pb.GetRemoteLogSegmentMetadataResponse:
        segment = await self._manager.remote_log_segment_metadata(
            await self._owned(request.topic_id_partition), request.leader_epoch, request.offset
        )
        return pb.GetRemoteLogSegmentMetadataResponse(metadata=_to_pb(segment))

    async def GetHighestOffsetForEpoch(
        self, request: pb.GetHighestOffsetForEpochRequest, context: object
    ) -> pb.GetHighestOffsetForEpochResponse:
        offset = await self._manager.highest_offset_for_epoch(
            await self._owned(request.topic_id_partition), request.leader_epoch
        )
        return pb.GetHighestOffsetForEpochResponse(offset=offset)

    async def PutRemotePartitionDeleteMetadata(
        self, request: pb.PutRemotePartitionDeleteMetadataRequest, context: object
    ) -> pb.PutRemotePartitionDeleteMetadataResponse:
        deletion = convert.partition_delete_from_pb(request)
        await self._check_name_unless_stored(deletion.topic_id_partition)
        await self._manager.put_remote_partition_delete_metadata(deletion)
        return pb.PutRemotePartitionDeleteMetadataResponse()

    async def ListPartitionDeletions(
        self, request: pb.ListPartitionDeletionsRequest, context: object
    ) -> AsyncIterator[pb.ListPartitionDeletionsResponse]:
        async for page in in_pages(self._manager.list_partition_deletions()):
            yield pb.ListPartitionDeletionsResponse(
                partitions=map(convert.partition_deletion_to_pb, page)
            )

    async def ListRemoteLogSegments(
        self, request: pb.ListRemoteLogSegmentsRequest, context: object
    ) -> AsyncIterator[pb.ListRemoteLogSegmentsResponse]:
        """Streams a partition's segments in pages: those of one leader epoch, or else those from an offset."""
        tip, leader_epoch = await self._owned(request.topic_id_partition), _leader_epoch(request)
        segments = (
            self._manager.list_remote_log_segments_from(tip, request.from_start_offset)
            if leader_epoch is None
            else self._manager.list_remote_log_segments(tip, leader_epoch)
        )
        async for page in in_pages(segments):
            yield pb.ListRemoteLogSegmentsResponse(
                segments=map(convert.segment_metadata_to_pb, page)
            )

    async def GetRemoteLogSize(
        self, request: pb.GetRemoteLogSizeRequest, context: object
    ) -> pb.GetRemoteLogSizeResponse:
        size_bytes = await self._manager.remote_log_size(
            await self._owned(request.topic_id_partition), request.leader_epoch
        )
        return pb.GetRemoteLogSizeResponse(size_bytes=size_bytes)

    async def GetNextSegmentWithTxnIndex(
        self, request: pb.GetNextSegmentWithTxnIndexRequest, context: object
    ) -> pb.GetNextSegmentWithTxnIndexResponse:
        segment = await self._manager.next_segment_with_txn_index(
            await self._owned(request.topic_id_partition), request.leader_epoch, request.offset
        )
        return pb.GetNextSegmentWithTxnIndexResponse(metadata=_to_pb(segment))

    async def GetSegmentRun(
        self, request: pb.GetSegmentRunRequest, context: object
    ) -> pb.GetSegmentRunResponse:
        """Returns the segment that holds an offset, and the adjacent later segments of that epoch.

        The run is cut to `_RUN_BYTES` of metadata.
        """
        run = await self._manager.segment_run(
            await self._owned(request.topic_id_partition),
            request.leader_epoch,
            request.offset,
            request.max_bytes,
        )
        return pb.GetSegmentRunResponse(
            segments=first_that_fit(map(convert.segment_metadata_to_pb, run.segments), _RUN_BYTES),
            may_have_transactions=run.may_have_transactions,
        )

    async def FindSegmentForTimestamp(
        self, request: pb.FindSegmentForTimestampRequest, context: object
    ) -> pb.FindSegmentForTimestampResponse:
        segment = await self._manager.find_segment_for_timestamp(
            await self._owned(request.topic_id_partition),
            convert.lineage_from_pb(request.lineage),
            request.timestamp_ms,
            request.min_end_offset,
        )
        return pb.FindSegmentForTimestampResponse(metadata=_to_pb(segment))

    async def OnPartitionLeadershipChanges(
        self, request: pb.OnPartitionLeadershipChangesRequest, context: object
    ) -> pb.OnPartitionLeadershipChangesResponse:
        leaders = {
            convert.tip_from_pb(lead.topic_id_partition): lead.leader_epoch
            for lead in request.leaders
        }
        followers = [convert.tip_from_pb(tip) for tip in request.followers]
        bounds.check_topic_names(*(tip.topic for tip in (*leaders, *followers)))
        await self._manager.on_partition_leadership_changes(leaders, followers)
        return pb.OnPartitionLeadershipChangesResponse()

    async def OnStopPartitions(
        self, request: pb.OnStopPartitionsRequest, context: object
    ) -> pb.OnStopPartitionsResponse:
        await self._manager.on_stop_partitions(
            [convert.tip_from_pb(tip) for tip in request.partitions]
        )
        return pb.OnStopPartitionsResponse()

    async def IsReady(self, request: pb.IsReadyRequest, context: object) -> pb.IsReadyResponse:
        tip = await self._owned(request.topic_id_partition)
        return pb.IsReadyResponse(ready=await self._manager.is_ready(tip))

    async def GetEarliestLogOffset(
        self, request: pb.GetEarliestLogOffsetRequest, context: object
    ) -> pb.GetEarliestLogOffsetResponse:
        """Returns a partition's recorded log start, on request with the leader epoch that recorded it."""
        tip = await self._owned(request.topic_id_partition)
        if not request.with_leader_epoch:
            offset = await self._manager.earliest_log_offset(tip)
            return pb.GetEarliestLogOffsetResponse(offset=offset)
        start = await self._manager.recorded_log_start(tip)
        if start is None:
            return pb.GetEarliestLogOffsetResponse()
        return pb.GetEarliestLogOffsetResponse(offset=start.offset, leader_epoch=start.leader_epoch)

    async def UpdateEarliestLogOffset(
        self, request: pb.UpdateEarliestLogOffsetRequest, context: object
    ) -> pb.UpdateEarliestLogOffsetResponse:
        """Records a partition's log start.

        The recorded start normally only rises. But it may come from a lineage that an election has
        given up. The leader then sends that start as `replaces`, and the new start may be lower,
        provided that the recorded start still equals `replaces`.
        """
        tip = await self._owned(request.topic_id_partition, write=True)
        await self._check_name_unless_stored(tip)
        offset, epoch = request.offset, request.leader_epoch
        if request.HasField("replaces"):
            await self._manager.replace_log_start(tip, request.replaces, offset, epoch)
        else:
            await self._manager.update_earliest_log_offset(tip, offset, epoch)
        return pb.UpdateEarliestLogOffsetResponse()

    async def ListRetentionCandidates(
        self, request: pb.ListRetentionCandidatesRequest, context: object
    ) -> pb.ListRetentionCandidatesResponse:
        """Returns the segments that a retention policy would delete, as many as fit one message."""
        plan = await self._manager.list_retention_candidates(
            await self._owned(request.topic_id_partition),
            convert.lineage_from_pb(request.lineage),
            convert.retention_policy_from_pb(request.policy),
            request.now_ms,
        )
        response = convert.retention_plan_to_pb(plan)
        # The next run of retention selects the candidates that are cut off here.
        del response.candidates[len(first_that_fit(response.candidates)) :]
        return response

    async def SummarizePartitions(
        self, request: pb.SummarizePartitionsRequest, context: object
    ) -> pb.SummarizePartitionsResponse:
        """Returns a summary of each partition's segments, or `unchanged` if the caller has that version."""
        requested = summaries_from_request(request)
        await self._check_owned(*(tip for tip, _ in requested))
        summaries = await self._summaries.partition_summaries(requested)
        return pb.SummarizePartitionsResponse(
            partitions=[
                summary_to_pb(summary, known_version)
                for summary, (_, known_version) in zip(summaries, requested, strict=True)
            ]
        )

    async def UpdateTaskPauses(
        self, request: pb.UpdateTaskPausesRequest, context: object
    ) -> pb.UpdateTaskPausesResponse:
        targets = convert.pause_targets_from_pb(request.partitions, request.topics)
        if request.resume:
            await self._pauses.resume_tasks(targets)
        else:
            await self._pauses.pause_tasks(
                targets, paused_by=request.paused_by, reason=request.reason
            )
        return pb.UpdateTaskPausesResponse()

    async def ListTaskPauses(
        self, request: pb.ListTaskPausesRequest, context: object
    ) -> AsyncIterator[pb.ListTaskPausesResponse]:
        async for page in in_pages(self._pauses.list_task_pauses()):
            yield pb.ListTaskPausesResponse(pauses=map(convert.task_pause_to_pb, page))

    async def WatchPartition(
        self, request: pb.WatchPartitionRequest, context: object
    ) -> AsyncIterator[pb.WatchPartitionResponse]:
        tip = await self._owned(request.topic_id_partition)
        async for change in self._manager.watch_partition(tip, request.from_version):
            yield convert.partition_change_to_pb(change)

    async def GetSegmentHistory(
        self, request: pb.GetSegmentHistoryRequest, context: object
    ) -> pb.GetSegmentHistoryResponse:
        """Returns a segment's events, oldest first. If not all fit a message, the newest are kept."""
        segment_id = convert.segment_id_from_pb(request.segment_id)
        await self._check_owned(segment_id.topic_id_partition)
        events = await self._manager.segment_history(segment_id)
        newest_first = [convert.segment_event_to_pb(event) for event in reversed(events)]
        for event in newest_first:  # Stored by 0.2.0: reasons of any length.
            event.reason = event.reason[: bounds.UPDATE_REASON.most]
        return pb.GetSegmentHistoryResponse(events=reversed(first_that_fit(newest_first)))


def _leader_epoch(
    request: (
        pb.AddRemoteLogSegmentMetadataRequest
        | pb.UpdateRemoteLogSegmentMetadataRequest
        | pb.RecordSegmentDeletionsRequest
        | pb.ListRemoteLogSegmentsRequest
    ),
) -> int | None:
    return request.leader_epoch if request.HasField("leader_epoch") else None


def _to_pb(segment: RemoteLogSegmentMetadata | None) -> Any:
    return None if segment is None else convert.segment_metadata_to_pb(segment)
