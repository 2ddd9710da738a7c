"""Client of the journal in the metadata service.

A shard's journal records which batch got which offset, in *rounds* of one database commit each. Its
*head* is the sequence number and hash of the latest round. A *checkpoint* is the state of the
shard's logs at one round. A coordinator writes both under its *lease* on the shard.
"""

from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import aclosing
from typing import Final

from aquifer.metadata.v1 import journal_service_pb2 as pb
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
from aquifer_rpc.convert.journal import (
    chunk_from_pb,
    lease_to_pb,
    logs_from_pb,
    shard_claim_to_pb,
    shards_from_pb,
)

from aquifer_client.services.metadata import MetadataServiceClient

_DEADLINE_S: Final = 5.0
_CLAIM_DEADLINE_S: Final = LEASE_S / 2
_BLOCKING_DEADLINE_S: Final = LEASE_S / 3
_BULK_DEADLINE_S: Final = 60.0


class GrpcJournalStore:
    """Implements `JournalStore`."""

    def __init__(self, channel: Channel) -> None:
        self._metadata = MetadataServiceClient(channel)

    async def describe(self) -> Shards:
        return await self._metadata.shards(_DEADLINE_S)

    async def claim(
        self,
        owner: str,
        address: str,
        problem: str = "",
        impediment: str = "",
        shards: ShardClaim | None = None,
    ) -> Shards:
        request = _claim_request(owner, address, problem, impediment, shards)
        response = await self._metadata.claim_shards.within(_CLAIM_DEADLINE_S).send(request)
        return shards_from_pb(response.shards)

    def claim_blocking(
        self, owner: str, address: str, problem: str, impediment: str, shards: ShardClaim
    ) -> None:
        """Makes the same call as `claim`, but blocks, for a thread that must not depend on the event loop."""
        request = _claim_request(owner, address, problem, impediment, shards)
        path = self._metadata.claim_shards.method.path
        self._metadata.channel.call_blocking(
            path, request.SerializeToString(), _BLOCKING_DEADLINE_S
        )

    async def release(self, lease: Lease) -> None:
        await self._metadata.release_shard.within(_CLAIM_DEADLINE_S)(lease=lease_to_pb(lease))

    async def append(self, lease: Lease, previous: Head, added: Round | None) -> bool:
        """Appends the round `added` if the head is `previous`. If `added` is None, only checks the head.

        Returns whether the rounds so far are *protected*: known to survive the loss of the
        database's machine.
        """
        lease_message = lease_to_pb(lease)
        head = pb.JournalHead(sequence=previous.sequence, hash=previous.hash)
        if added is None:
            checked = await self._metadata.sync_journal_head.within(_DEADLINE_S)(
                lease=lease_message, head=head
            )
            return checked.is_protected
        appended = await self._metadata.append_round.within(_DEADLINE_S)(
            lease=lease_message, previous=head, round=added.data
        )
        return appended.is_protected

    async def require_round(self, shard: int, sequence: int) -> None:
        await self._metadata.require_round.within(_DEADLINE_S)(shard=shard, sequence=sequence)

    async def rounds(self, shard: int, after: int = 0) -> AsyncGenerator[Round]:
        listing = self._metadata.list_rounds.within(_BULK_DEADLINE_S)
        async with listing.open(shard=shard, after=after) as responses:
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
        response = await self._metadata.get_chunks.within(_DEADLINE_S)(
            offsets=(pb.LogOffset(key=key, offset=offset) for key, offset in offsets.items())
        )
        return [chunk_from_pb(chunk) for chunk in response.chunks]

    async def checkpoint(self, lease: Lease, checkpoint: Checkpoint) -> None:
        """Stores a checkpoint. It is streamed in parts, each of which repeats the common fields."""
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
            await self._metadata.put_checkpoint.within(_BULK_DEADLINE_S).send(messages)

    async def epoch_use(self, shard: int | None = None) -> EpochUse | None:
        response = await self._metadata.describe_epoch_use(shard=shard)
        if not response.cluster_id:
            return None
        used = frozenset((span.first, span.last) for span in response.used)
        return EpochUse(cluster_id=response.cluster_id, floor=response.floor, used=used)

    async def _list_logs(self, request: pb.ListCoordinatedLogsRequest) -> list[StoredLog]:
        responses = self._metadata.list_coordinated_logs.within(_BULK_DEADLINE_S).send(request)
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
