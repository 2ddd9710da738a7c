"""gRPC front end of the shards."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sized
from contextlib import suppress
from typing import Final

from aquifer.coordinator.v1 import batch_coordinator_service_pb2 as pb
from aquifer.coordinator.v1.batch_coordinator_service_pb2_grpc import (
    BatchCoordinatorServiceServicer,
)
from aquifer_core.bounds.services import BATCHED_WRITES, COORDINATOR_REQUEST
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import InvalidRequestError
from aquifer_core.journal.commits import Code, EndRequest, Result, decode_commits, encode_results
from aquifer_core.journal.following import decode_positions
from aquifer_rpc.convert.journal import keys_from_pb
from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics

from aquifer_coordinator.domain.shard import Shard

_BATCHES: Final = metrics.get_meter("aquifer_coordinator").create_counter(
    **semconv.COORDINATOR_BATCHES.arguments
)
_DECISIONS: Final[dict[int, str]] = {Code.NONE: "accepted", Code.EARLY: "deferred"}
_MAX_WAIT_MS: Final = 10_000
_MAX_PRODUCER_EPOCH: Final = 2**15 - 1
# Streams end after this time, because only a new stream brings the caller's current token, and an
# unused stream must end before it counts as stalled.
_STREAM_S: Final = 20.0
ENDLESS_METHODS: Final = ("/aquifer.coordinator.v1.BatchCoordinatorService/PollLogs",)
"""The streams that a stopping server ends at once."""


class BatchCoordinatorServicer(BatchCoordinatorServiceServicer):
    """Serves `BatchCoordinatorService`."""

    def __init__(self, shard: Callable[[int], Awaitable[Shard]]) -> None:
        self._shard = shard

    async def CommitBatches(
        self, request: pb.CommitBatchesRequest, context: object
    ) -> pb.CommitBatchesResponse:
        commits = decode_commits(request.commits)
        shard = await self._shard_for(request.shard, commits)
        results = await shard.commit(commits, request.transactional_ids)
        _count(results, request.shard)
        return pb.CommitBatchesResponse(results=encode_results(results))

    async def WriteMarkers(
        self, request: pb.WriteMarkersRequest, context: object
    ) -> pb.WriteMarkersResponse:
        """Ends the request's transaction, and concurrently those that are batched in `further`."""
        BATCHED_WRITES.check(len(request.further))
        response, *further = await gather_all(map(self._end, (request, *request.further)))
        response.further.extend(further)
        return response

    async def _end(self, request: pb.WriteMarkersRequest) -> pb.WriteMarkersResponse:
        """Validates one transaction's request, and appends its markers to the logs of the shard."""
        if request.producer_id < 0 or not 0 <= request.producer_epoch <= _MAX_PRODUCER_EPOCH:
            raise InvalidRequestError("a marker needs a valid producer id and epoch")
        end_request = EndRequest(*(getattr(request, name) for name in EndRequest._fields))
        COORDINATOR_REQUEST.check(len(request.other_logs))
        other_keys = keys_from_pb([log.key for log in request.other_logs])
        other_logs = [
            (key, log.end_offset) for key, log in zip(other_keys, request.other_logs, strict=True)
        ]
        shard = await self._shard_for(request.shard, request.keys)
        results = await shard.end_transaction(keys_from_pb(request.keys), end_request, other_logs)
        return pb.WriteMarkersResponse(results=encode_results(results))

    async def FollowLogs(
        self, request: pb.FollowLogsRequest, context: object
    ) -> pb.FollowLogsResponse:
        """Records a broker's positions, and returns the updates that it lacks, waiting for one if asked."""
        positions = decode_positions(request.positions)
        shard = await self._shard_for(request.shard, positions)
        updates = await shard.follow_encoded(
            request.session,
            positions,
            keys_from_pb(request.forgotten),
            opens=request.opens,
            max_wait_s=min(request.max_wait_ms, _MAX_WAIT_MS) / 1000,
        )
        return pb.FollowLogsResponse(updates=updates)

    async def PollLogs(
        self, requests: AsyncIterator[pb.PollLogsRequest], context: object
    ) -> AsyncIterator[pb.PollLogsResponse]:
        """Answers each `FollowLogs` request that arrives on a stream.

        The stream ends after `_STREAM_S`, because only a new stream brings the caller's current
        token.
        """
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + _STREAM_S
        if (poll := await anext(requests, None)) is None:
            raise InvalidRequestError("the call has no request")
        while poll is not None:
            yield pb.PollLogsResponse(response=await self.FollowLogs(poll.request, context))
            poll = None  # The loop ends unless another request arrives before `ends_s`.
            if loop.time() < ends_s:
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(ends_s):
                        poll = await anext(requests, None)

    async def SyncLogs(self, request: pb.SyncLogsRequest, context: object) -> pb.SyncLogsResponse:
        shard = await self._shard_for(request.shard, request.keys)
        ends = await shard.sync(
            keys_from_pb(request.keys), mirrored=request.mirrored, paced=request.paced
        )
        return pb.SyncLogsResponse(end_offsets=ends)

    async def _shard_for(self, number: int, items: Sized) -> Shard:
        COORDINATOR_REQUEST.check(len(items))
        return await self._shard(number)


def _count(results: Iterable[Result], shard: int) -> None:
    for code, count in Counter([result.error_code for result in results]).items():
        decision = _DECISIONS.get(code, "refused")
        _BATCHES.add(
            count,
            {semconv.COORDINATOR_DECISION.key: decision, semconv.COORDINATOR_SHARD.key: str(shard)},
        )
