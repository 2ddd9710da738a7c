"""gRPC servicer of SegmentReplacementService.

A replacement swaps remote segments, its *inputs*, for one merged or compacted segment, its
*output*.
"""

from aquifer.metadata.v1 import segment_replacement_service_pb2 as pb
from aquifer.metadata.v1.segment_replacement_service_pb2_grpc import (
    SegmentReplacementServiceServicer,
)
from aquifer_core.bounds import services as bounds
from aquifer_core.capabilities.segment_replacement import SegmentReplacement
from aquifer_rpc import convert
from aquifer_rpc.convert.replacement import replacement_from_pb

_MAX_KEEP_MS = 365 * 24 * 3_600_000


class SegmentReplacementServicer(SegmentReplacementServiceServicer):
    """Serves a `SegmentReplacement`."""

    def __init__(self, replacements: SegmentReplacement) -> None:
        self._replacements = replacements

    async def GetReplacementObstacle(
        self, request: pb.GetReplacementObstacleRequest, context: object
    ) -> pb.GetReplacementObstacleResponse:
        obstacle = await self._replacements.replacement_obstacle(
            convert.tip_from_pb(request.topic_id_partition), compacts=request.compacts
        )
        return pb.GetReplacementObstacleResponse(obstacle=obstacle)

    async def BeginReplacement(
        self, request: pb.BeginReplacementRequest, context: object
    ) -> pb.BeginReplacementResponse:
        replacement = replacement_from_pb(request.replacement)
        bounds.check_topic_names(replacement.output.topic_id_partition.topic)
        bounds.SEGMENT_EPOCHS.check(len(replacement.output.segment_leader_epochs))
        generation = await self._replacements.begin_replacement(replacement)
        return pb.BeginReplacementResponse(generation=generation)

    async def CommitReplacement(
        self, request: pb.CommitReplacementRequest, context: object
    ) -> pb.CommitReplacementResponse:
        replacement = replacement_from_pb(request.replacement)
        bounds.check_topic_names(replacement.output.topic_id_partition.topic)
        keep_ms = max(0, min(request.keep_inputs_ms, _MAX_KEEP_MS))
        await self._replacements.commit_replacement(replacement, keep_inputs_ms=keep_ms)
        return pb.CommitReplacementResponse()
