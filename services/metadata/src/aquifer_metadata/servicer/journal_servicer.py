"""gRPC adapter of JournalService, through which batch coordinators store their journal.

A coordinator holds a lease on each shard that it owns. It appends *rounds* of journal entries after
the shard's *head*, its last round, and stores *checkpoints* of the shard's logs.
"""

import math
from collections.abc import AsyncIterator

from aquifer.metadata.v1 import journal_service_pb2 as pb
from aquifer.metadata.v1.journal_service_pb2_grpc import JournalServiceServicer
from aquifer_core.bounds.services import (
    CHECKPOINT,
    COORDINATOR_REQUEST,
    COORDINATOR_TEXT,
    JOURNAL_SHARDS,
)
from aquifer_core.errors import CorruptDataError, InvalidRequestError
from aquifer_core.journal.packed_checkpoint import CheckpointUnpacker
from aquifer_core.journal.rounds import Head, Round, decode_rounds
from aquifer_core.journal.store import Checkpoint, JournalStore, ShardClaim
from aquifer_rpc.convert.journal import (
    chunk_from_pb,
    chunk_to_pb,
    key_from_pb,
    keys_from_pb,
    lease_from_pb,
    logs_from_pb,
    logs_to_pb,
    shard_claim_from_pb,
    shards_to_pb,
)
from aquifer_rpc.group_pages import pages


class JournalServicer(JournalServiceServicer):
    """Serves a `JournalStore`."""

    def __init__(self, store: JournalStore) -> None:
        self._store = store

    async def DescribeShards(
        self, request: pb.DescribeShardsRequest, context: object
    ) -> pb.DescribeShardsResponse:
        return pb.DescribeShardsResponse(shards=shards_to_pb(await self._store.describe()))

    async def ClaimShards(
        self, request: pb.ClaimShardsRequest, context: object
    ) -> pb.ClaimShardsResponse:
        """Renews a coordinator's leases, and gives it the shards that it wants and that have no owner."""
        if not (request.owner and request.address):
            raise InvalidRequestError("a claim needs an owner and an address")
        texts = (request.owner, request.address, request.problem, request.impediment)
        COORDINATOR_TEXT.check(max(map(len, texts)))
        claim = _shard_claim(request.shards) if request.HasField("shards") else None
        shards = await self._store.claim(*texts, claim)
        return pb.ClaimShardsResponse(shards=shards_to_pb(shards))

    async def ReleaseShard(
        self, request: pb.ReleaseShardRequest, context: object
    ) -> pb.ReleaseShardResponse:
        await self._store.release(lease_from_pb(request.lease))
        return pb.ReleaseShardResponse()

    async def AppendRound(
        self, request: pb.AppendRoundRequest, context: object
    ) -> pb.AppendRoundResponse:
        """Appends one round after the head `previous`.

        The response says whether the round is known to survive the loss of the database's machine.
        """
        previous = Head(request.previous.sequence, request.previous.hash)
        lease = lease_from_pb(request.lease)
        is_protected = await self._store.append(lease, previous, _one_round(request.round))
        return pb.AppendRoundResponse(is_protected=is_protected)

    async def SyncJournalHead(
        self, request: pb.SyncJournalHeadRequest, context: object
    ) -> pb.SyncJournalHeadResponse:
        head = Head(request.head.sequence, request.head.hash)
        is_protected = await self._store.append(lease_from_pb(request.lease), head, None)
        return pb.SyncJournalHeadResponse(is_protected=is_protected)

    async def RequireRound(
        self, request: pb.RequireRoundRequest, context: object
    ) -> pb.RequireRoundResponse:
        await self._store.require_round(request.shard, request.sequence)
        return pb.RequireRoundResponse()

    async def ListRounds(
        self, request: pb.ListRoundsRequest, context: object
    ) -> AsyncIterator[pb.ListRoundsResponse]:
        async for journal_round in self._store.rounds(request.shard, request.after):
            yield pb.ListRoundsResponse(round=journal_round.data)

    async def ListCoordinatedLogs(
        self, request: pb.ListCoordinatedLogsRequest, context: object
    ) -> AsyncIterator[pb.ListCoordinatedLogsResponse]:
        """Streams the stored state of a shard's logs, in pages.

        The logs are normally those in `keys`. If `quiet_ms` is positive, they are instead the logs
        that have producers, but for which no producer state was stored in the last `quiet_ms`.

        With `brief` or `quiet_ms`, the logs are sent in a *brief* form, in which stubs replace
        large producer snapshots.
        """
        store, keys = self._store, set(keys_from_pb(request.keys))
        if request.quiet_ms > 0:
            keys = set(await store.quiet_logs(request.shard, request.quiet_ms))
        read = store.brief_logs if request.brief or request.quiet_ms > 0 else store.logs
        logs = await read(request.shard, keys)
        for page in pages(logs_to_pb(logs)):
            yield pb.ListCoordinatedLogsResponse(logs=page)

    async def GetChunks(
        self, request: pb.GetChunksRequest, context: object
    ) -> pb.GetChunksResponse:
        COORDINATOR_REQUEST.check(len(request.offsets))
        offsets = {key_from_pb(offset.key): offset.offset for offset in request.offsets}
        chunks = await self._store.chunks(offsets)
        return pb.GetChunksResponse(chunks=map(chunk_to_pb, chunks))

    async def PutCheckpoint(
        self, request_iterator: AsyncIterator[pb.PutCheckpointRequest], context: object
    ) -> pb.PutCheckpointResponse:
        """Collects a checkpoint from a stream of messages, and stores it if it is complete.

        Logs and chunks arrive as protobuf messages or in a packed encoding, in which an *amended*
        log has only the producers that changed. The last message has the lease, the round and the
        number of items that were sent.
        """
        log_messages: list[pb.CoordinatedLog] = []
        unpacker = CheckpointUnpacker()
        last, size_bytes = None, 0
        async for last in request_iterator:
            size_bytes += last.ByteSize()
            CHECKPOINT.check(size_bytes)
            log_messages += last.logs
            unpacker.chunks += map(chunk_from_pb, last.chunks)
            unpacker.add(last.packed)
        logs = unpacker.logs + logs_from_pb(log_messages)
        amended, chunks = unpacker.amended, unpacker.chunks
        item_count = len(logs) + len(amended) + len(chunks)
        if last is None or last.items != item_count or not unpacker.is_complete:
            raise InvalidRequestError("the checkpoint is incomplete; send all its logs and chunks")
        checkpoint = Checkpoint(
            sequence=last.sequence, floor=last.floor, logs=logs, chunks=chunks, amended=amended
        )
        await self._store.checkpoint(lease_from_pb(last.lease), checkpoint)
        return pb.PutCheckpointResponse()

    async def DescribeEpochUse(
        self, request: pb.DescribeEpochUseRequest, context: object
    ) -> pb.DescribeEpochUseResponse:
        """Returns the WAL floor and the ranges of WAL epochs that the journal still needs."""
        shard = request.shard if request.HasField("shard") else None
        if (use := await self._store.epoch_use(shard)) is None:
            return pb.DescribeEpochUseResponse()
        used = (pb.EpochRange(first=first, last=last) for first, last in sorted(use.used))
        return pb.DescribeEpochUseResponse(cluster_id=use.cluster_id, floor=use.floor, used=used)


def _shard_claim(message: pb.ShardClaim) -> ShardClaim:
    """Validates and converts a coordinator's wanted shards and its reports on their load."""
    JOURNAL_SHARDS.check(max(len(message.wanted), len(message.reports)))
    for report in message.reports.values():
        COORDINATOR_TEXT.check(len(report.problem))
        if not (0 <= report.load < math.inf and 0 <= report.batches_per_s < math.inf):
            raise InvalidRequestError("a shard's load and rate must be finite, and not negative")
    return shard_claim_from_pb(message)


def _one_round(data: bytes) -> Round:
    """Decodes exactly one journal round, or raises `InvalidRequestError`."""
    try:
        rounds = decode_rounds(data)
    except CorruptDataError as error:
        raise InvalidRequestError(error.message) from error
    if len(rounds) != 1:
        raise InvalidRequestError(f"a request must append one round, not {len(rounds)}")
    return rounds[0]
