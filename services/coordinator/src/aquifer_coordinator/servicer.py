"""gRPC front end of the shards."""

from collections.abc import Callable, Sized
from typing import Final

from aquifer.coordinator.v1 import batch_coordinator_service_pb2 as pb
from aquifer.coordinator.v1.batch_coordinator_service_pb2_grpc import (
    BatchCoordinatorServiceServicer,
)
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.errors import InvalidRequestError
from aquifer_core.journal.commits import EndRequest, decode_commits, encode_results
from aquifer_rpc.journal_convert import keys_from_pb, position_from_pb, update_to_pb

from aquifer_coordinator.domain.shard import Shard

_MAX_WAIT_MS: Final = 10_000
_MAX_PRODUCER_EPOCH: Final = 2**15 - 1


class BatchCoordinatorServicer(BatchCoordinatorServiceServicer):
    """Serves `BatchCoordinatorService`."""

    def __init__(self, shard: Callable[[int], Shard]) -> None:
        self._shard = shard

    async def CommitBatches(
        self, request: pb.CommitBatchesRequest, context: object
    ) -> pb.CommitBatchesResponse:
        commits = decode_commits(request.commits)
        results = await self._of(request.shard, commits).commit(commits, request.transactional_ids)
        return pb.CommitBatchesResponse(results=encode_results(results))

    async def WriteMarkers(
        self, request: pb.WriteMarkersRequest, context: object
    ) -> pb.WriteMarkersResponse:
        if request.producer_id < 0 or not 0 <= request.producer_epoch <= _MAX_PRODUCER_EPOCH:
            raise InvalidRequestError("a marker needs a valid producer id and epoch")
        end = EndRequest(*(getattr(request, name) for name in EndRequest._fields))
        shard = self._of(request.shard, request.keys)
        results = await shard.end_transaction(keys_from_pb(request.keys), end)
        return pb.WriteMarkersResponse(results=encode_results(results))

    async def FollowLogs(
        self, request: pb.FollowLogsRequest, context: object
    ) -> pb.FollowLogsResponse:
        updates = await self._of(request.shard, request.positions).follow(
            request.session,
            [position_from_pb(each) for each in request.positions],
            keys_from_pb(request.forgotten),
            opens=request.opens,
            max_wait_s=min(request.max_wait_ms, _MAX_WAIT_MS) / 1000,
        )
        return pb.FollowLogsResponse(updates=map(update_to_pb, updates))

    async def SyncLogs(self, request: pb.SyncLogsRequest, context: object) -> pb.SyncLogsResponse:
        shard = self._of(request.shard, request.keys)
        ends = await shard.sync(keys_from_pb(request.keys), mirrored=request.mirrored)
        return pb.SyncLogsResponse(end_offsets=ends)

    def _of(self, number: int, items: Sized) -> Shard:
        COORDINATOR_REQUEST.check(len(items))
        return self._shard(number)
