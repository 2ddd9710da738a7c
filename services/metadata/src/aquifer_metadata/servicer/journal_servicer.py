"""gRPC adapter of JournalService."""

from collections.abc import AsyncIterator

from aquifer.metadata.v1 import journal_service_pb2 as pb
from aquifer.metadata.v1.journal_service_pb2_grpc import JournalServiceServicer
from aquifer_core.bounds.services import CHECKPOINT
from aquifer_core.errors import InvalidRequestError
from aquifer_core.journal.rounds import Head, decode_rounds
from aquifer_core.journal.store import Checkpoint, Chunk, JournalStore, StoredLog
from aquifer_rpc import journal_convert as convert
from aquifer_rpc.group_pages import pages


class JournalServicer(JournalServiceServicer):
    """Serves a `JournalStore`."""

    def __init__(self, store: JournalStore) -> None:
        self._store = store

    async def DescribeShards(
        self, request: pb.DescribeShardsRequest, context: object
    ) -> pb.DescribeShardsResponse:
        return pb.DescribeShardsResponse(shards=convert.shards_to_pb(await self._store.describe()))

    async def ClaimShards(
        self, request: pb.ClaimShardsRequest, context: object
    ) -> pb.ClaimShardsResponse:
        if not (request.owner and request.address):
            raise InvalidRequestError("a claim needs an owner and an address")
        shards = await self._store.claim(request.owner, request.address)
        return pb.ClaimShardsResponse(shards=convert.shards_to_pb(shards))

    async def ReleaseShard(
        self, request: pb.ReleaseShardRequest, context: object
    ) -> pb.ReleaseShardResponse:
        await self._store.release(convert.lease_from_pb(request.lease))
        return pb.ReleaseShardResponse()

    async def AppendRound(
        self, request: pb.AppendRoundRequest, context: object
    ) -> pb.AppendRoundResponse:
        rounds = decode_rounds(request.round)
        if len(rounds) > 1:
            raise InvalidRequestError("a request can append only one round")
        previous = Head(request.previous.sequence, request.previous.hash)
        lease = convert.lease_from_pb(request.lease)
        await self._store.append(lease, previous, rounds[0] if rounds else None)
        return pb.AppendRoundResponse()

    async def ListRounds(
        self, request: pb.ListRoundsRequest, context: object
    ) -> AsyncIterator[pb.ListRoundsResponse]:
        async for each in self._store.rounds(request.shard):
            yield pb.ListRoundsResponse(round=each.data)

    async def ListCoordinatedLogs(
        self, request: pb.ListCoordinatedLogsRequest, context: object
    ) -> AsyncIterator[pb.ListCoordinatedLogsResponse]:
        logs = await self._store.logs(request.shard, convert.keys_from_pb(request.keys))
        for page in pages(map(convert.log_to_pb, logs)):
            yield pb.ListCoordinatedLogsResponse(logs=page)

    async def GetChunks(
        self, request: pb.GetChunksRequest, context: object
    ) -> pb.GetChunksResponse:
        chunks = await self._store.chunks(convert.key_from_pb(request.key), request.offset)
        return pb.GetChunksResponse(chunks=map(convert.chunk_to_pb, chunks))

    async def PutCheckpoint(
        self, request_iterator: AsyncIterator[pb.PutCheckpointRequest], context: object
    ) -> pb.PutCheckpointResponse:
        logs: list[StoredLog] = []
        chunks: list[Chunk] = []
        last, size_bytes = None, 0
        async for last in request_iterator:
            CHECKPOINT.check(size_bytes := size_bytes + last.ByteSize())
            logs += map(convert.log_from_pb, last.logs)
            chunks += map(convert.chunk_from_pb, last.chunks)
        if last is None or last.items != len(logs) + len(chunks):
            raise InvalidRequestError("the checkpoint is incomplete; send all its logs and chunks")
        checkpoint = Checkpoint(sequence=last.sequence, floor=last.floor, logs=logs, chunks=chunks)
        await self._store.checkpoint(convert.lease_from_pb(last.lease), checkpoint)
        return pb.PutCheckpointResponse()

    async def DescribeEpochUse(
        self, request: pb.DescribeEpochUseRequest, context: object
    ) -> pb.DescribeEpochUseResponse:
        if (use := await self._store.epoch_use()) is None:
            return pb.DescribeEpochUseResponse()
        used = (pb.EpochRange(first=first, last=last) for first, last in sorted(use.used))
        return pb.DescribeEpochUseResponse(cluster_id=use.cluster_id, floor=use.floor, used=used)
