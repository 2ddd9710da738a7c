"""Client of the journal in the metadata service."""

from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import aclosing
from typing import Final

from aquifer.metadata.v1 import journal_service_pb2 as pb
from aquifer.metadata.v1.journal_service_pb2_grpc import JournalServiceStub
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.packed_checkpoint import pack_checkpoint
from aquifer_core.journal.rounds import Head, Round, decode_rounds
from aquifer_core.journal.store import (
    LEASE_S,
    Checkpoint,
    Chunk,
    EpochUse,
    Lease,
    ShardClaim,
    Shards,
    StoredLog,
)
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_stream, call_unary, call_upload
from aquifer_rpc.convert.journal import (
    chunk_from_pb,
    lease_to_pb,
    logs_from_pb,
    shard_claim_to_pb,
    shards_from_pb,
)

_DEADLINE_S: Final = 5.0
_CLAIM_DEADLINE_S: Final = LEASE_S / 2
_BLOCKING_DEADLINE_S: Final = LEASE_S / 3
_CLAIM_METHOD: Final = "/aquifer.metadata.v1.JournalService/ClaimShards"
_BULK_DEADLINE_S: Final = 60.0


class GrpcJournalStore:
    """Implements `JournalStore`."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._stub = JournalServiceStub(channel)

    async def describe(self) -> Shards:
        request = pb.DescribeShardsRequest()
        response = await call_unary(self._stub.DescribeShards, request, deadline_s=_DEADLINE_S)
        return shards_from_pb(response.shards)

    async def claim(
        self,
        owner: str,
        address: str,
        problem: str = "",
        impediment: str = "",
        shards: ShardClaim | None = None,
    ) -> Shards:
        request = _claim_request(owner, address, problem, impediment, shards)
        response = await call_unary(self._stub.ClaimShards, request, deadline_s=_CLAIM_DEADLINE_S)
        return shards_from_pb(response.shards)

    def claim_blocking(
        self, owner: str, address: str, problem: str, impediment: str, shards: ShardClaim
    ) -> None:
        """As `claim`, for a thread that must not depend on the event loop."""
        request = _claim_request(owner, address, problem, impediment, shards)
        self._channel.call_blocking(
            _CLAIM_METHOD, request.SerializeToString(), _BLOCKING_DEADLINE_S
        )

    async def release(self, lease: Lease) -> None:
        request = pb.ReleaseShardRequest(lease=lease_to_pb(lease))
        await call_unary(self._stub.ReleaseShard, request, deadline_s=_CLAIM_DEADLINE_S)

    async def append(self, lease: Lease, previous: Head, added: Round | None) -> bool:
        held = lease_to_pb(lease)
        head = pb.JournalHead(sequence=previous.sequence, hash=previous.hash)
        if added is None:
            check = pb.SyncJournalHeadRequest(lease=held, head=head)
            checked = await call_unary(self._stub.SyncJournalHead, check, deadline_s=_DEADLINE_S)
            return checked.is_protected
        request = pb.AppendRoundRequest(lease=held, previous=head, round=added.data)
        stored = await call_unary(self._stub.AppendRound, request, deadline_s=_DEADLINE_S)
        return stored.is_protected

    async def require_round(self, shard: int, sequence: int) -> None:
        request = pb.RequireRoundRequest(shard=shard, sequence=sequence)
        await call_unary(self._stub.RequireRound, request, deadline_s=_DEADLINE_S, retry=False)

    async def rounds(self, shard: int, after: int = 0) -> AsyncGenerator[Round]:
        request = pb.ListRoundsRequest(shard=shard, after=after)
        responses = call_stream(self._stub.ListRounds, request, deadline_s=_BULK_DEADLINE_S)
        async with aclosing(responses):
            async for response in responses:
                for decoded in decode_rounds(response.round):
                    yield decoded

    async def logs(self, shard: int, keys: Collection[LogKey]) -> Sequence[StoredLog]:
        return await self._list_logs(pb.ListCoordinatedLogsRequest(shard=shard, keys=keys))

    async def brief_logs(self, shard: int, keys: Collection[LogKey]) -> Sequence[StoredLog]:
        request = pb.ListCoordinatedLogsRequest(shard=shard, keys=keys, brief=True)
        return await self._list_logs(request)

    async def quiet_logs(self, shard: int, quiet_ms: int) -> Sequence[LogKey]:
        request = pb.ListCoordinatedLogsRequest(shard=shard, quiet_ms=quiet_ms)
        return [log.key for log in await self._list_logs(request)]

    async def chunks(self, offsets: Mapping[LogKey, int]) -> Sequence[Chunk]:
        request = pb.GetChunksRequest(
            offsets=(pb.LogOffset(key=key, offset=offset) for key, offset in offsets.items())
        )
        response = await call_unary(self._stub.GetChunks, request, deadline_s=_DEADLINE_S)
        return [chunk_from_pb(chunk) for chunk in response.chunks]

    async def checkpoint(self, lease: Lease, checkpoint: Checkpoint) -> None:
        common = pb.PutCheckpointRequest(
            lease=lease_to_pb(lease),
            sequence=checkpoint.sequence,
            floor=checkpoint.floor,
            items=len(checkpoint.logs) + len(checkpoint.amended) + len(checkpoint.chunks),
        )

        async def parts() -> AsyncGenerator[pb.PutCheckpointRequest]:
            for piece in pack_checkpoint(checkpoint):
                part = pb.PutCheckpointRequest(packed=piece)
                part.MergeFrom(common)
                yield part

        async with aclosing(parts()) as messages:
            await call_upload(self._stub.PutCheckpoint, messages, deadline_s=_BULK_DEADLINE_S)

    async def epoch_use(self, shard: int | None = None) -> EpochUse | None:
        request = pb.DescribeEpochUseRequest(shard=shard)
        response = await call_unary(self._stub.DescribeEpochUse, request)
        if not response.cluster_id:
            return None
        used = frozenset((span.first, span.last) for span in response.used)
        return EpochUse(cluster_id=response.cluster_id, floor=response.floor, used=used)

    async def _list_logs(self, request: pb.ListCoordinatedLogsRequest) -> list[StoredLog]:
        responses = call_stream(
            self._stub.ListCoordinatedLogs, request, deadline_s=_BULK_DEADLINE_S
        )
        async with aclosing(responses):
            return logs_from_pb([log async for page in responses for log in page.logs])


def _claim_request(
    owner: str, address: str, problem: str, impediment: str, shards: ShardClaim | None
) -> pb.ClaimShardsRequest:
    return pb.ClaimShardsRequest(
        owner=owner,
        address=address,
        problem=problem,
        impediment=impediment,
        shards=None if shards is None else shard_claim_to_pb(shards),
    )
