"""History RPCs of RemoteLogMetadataService."""

from collections.abc import AsyncIterator

from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as pb
from aquifer_core.capabilities.partition_summary import PartitionSummaries
from aquifer_core.capabilities.task_pauses import TaskPauses
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_rpc import convert

from aquifer_metadata.domain.metadata_topic import SegmentOwnership
from aquifer_metadata.domain.ports import RemoteLogHistory
from aquifer_metadata.servicer.messages import in_pages
from aquifer_metadata.servicer.remote_log_metadata_servicer import RemoteLogMetadataServicer


class RemoteLogHistoryServicer(RemoteLogMetadataServicer):
    """Serves a RemoteLogMetadataManager that has a history."""

    def __init__(
        self,
        manager: RemoteLogMetadataManager,
        history: RemoteLogHistory,
        ownership: SegmentOwnership | None = None,
        *,
        summaries: PartitionSummaries,
        pauses: TaskPauses,
    ) -> None:
        super().__init__(manager, ownership, summaries=summaries, pauses=pauses)
        self._history = history

    async def GetHighestOffsetForEpoch(
        self, request: pb.GetHighestOffsetForEpochRequest, context: object
    ) -> pb.GetHighestOffsetForEpochResponse:
        """Returns the highest tiered offset of a leader epoch.

        On request it adds the highest end offset of the epoch's deleted segments, from the history.
        """
        response = await super().GetHighestOffsetForEpoch(request, context)
        if request.with_deleted_offset:
            tip = convert.tip_from_pb(request.topic_id_partition)
            deleted = await self._history.highest_deleted_offset(tip, request.leader_epoch)
            if deleted is not None:
                response.deleted_offset = deleted
        return response

    async def ListRemoteLogSegmentsAt(
        self, request: pb.ListRemoteLogSegmentsAtRequest, context: object
    ) -> AsyncIterator[pb.ListRemoteLogSegmentsAtResponse]:
        tip = await self._owned(request.topic_id_partition)
        async for page in in_pages(self._history.segments_at(tip, request.timestamp_ms)):
            yield pb.ListRemoteLogSegmentsAtResponse(
                segments=map(convert.segment_metadata_to_pb, page)
            )
