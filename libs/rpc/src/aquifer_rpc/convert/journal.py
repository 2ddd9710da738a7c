"""Converts the values of the coordinators' journal to and from protobuf."""

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Final

from aquifer.common.v1.journal_pb2 import LogBounds
from aquifer.metadata.v1 import journal_service_pb2 as pb
from aquifer.storage.v1 import journal_mirror_service_pb2 as mirror_pb
from aquifer_core.errors import InvalidRequestError
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.logs import KEY_BYTES, LogKey
from aquifer_core.journal.rounds import Head
from aquifer_core.journal.store import (
    Chunk,
    Lease,
    MirrorObject,
    ShardClaim,
    ShardInfo,
    ShardReport,
    Shards,
    StoredLog,
)

_SNAPSHOT_PART_BYTES: Final = 1 << 20


def key_from_pb(key: bytes) -> LogKey:
    if len(key) != KEY_BYTES:
        raise InvalidRequestError(f"the key of a log has {KEY_BYTES} bytes, not {len(key)}")
    return LogKey(key)


def keys_from_pb(keys: Iterable[bytes]) -> list[LogKey]:
    return list(map(key_from_pb, keys))


def bounds_to_pb(bounds: Bounds) -> LogBounds:
    return LogBounds(**bounds._asdict())


def bounds_from_pb(message: LogBounds) -> Bounds:
    return Bounds(
        message.leader_epoch,
        message.log_start_offset,
        message.released_offset,
        message.released_epoch,
    )


def lease_to_pb(lease: Lease) -> pb.ShardLease:
    return pb.ShardLease(shard=lease.shard, term=lease.term)


def lease_from_pb(message: pb.ShardLease) -> Lease:
    return Lease(message.shard, message.term)


def shards_to_pb(shards: Shards) -> pb.JournalShards:
    return pb.JournalShards(
        cluster_id=shards.cluster_id,
        wal_epoch=shards.wal_epoch,
        wal_floor=shards.wal_floor,
        shards=(
            pb.JournalShard(
                shard=shard.shard,
                term=shard.term,
                owner=shard.owner,
                address=shard.address,
                head_sequence=shard.head.sequence,
                head_hash=shard.head.hash.hex(),
                checkpoint_sequence=shard.checkpoint_sequence,
                floor=shard.floor,
                problem=shard.problem,
                load=shard.load,
                batches_per_s=shard.batches_per_s,
            )
            for shard in shards.shards
        ),
        candidates=(
            pb.ShardCandidate(address=address, wanted=wanted)
            for address, wanted in shards.candidates.items()
        ),
        unreachable=sorted(shards.unreachable),
    )


def shards_from_pb(message: pb.JournalShards) -> Shards:
    return Shards(
        cluster_id=message.cluster_id,
        wal_epoch=message.wal_epoch,
        wal_floor=message.wal_floor,
        shards=tuple(
            ShardInfo(
                shard=shard.shard,
                term=shard.term,
                owner=shard.owner,
                address=shard.address,
                head=Head(shard.head_sequence, bytes.fromhex(shard.head_hash)),
                checkpoint_sequence=shard.checkpoint_sequence,
                floor=shard.floor,
                problem=shard.problem,
                load=shard.load,
                batches_per_s=shard.batches_per_s,
            )
            for shard in message.shards
        ),
        candidates={
            candidate.address: frozenset(candidate.wanted) for candidate in message.candidates
        },
        unreachable=frozenset(message.unreachable),
    )


def shard_claim_to_pb(claim: ShardClaim) -> pb.ShardClaim:
    reports = {shard: pb.ShardReport(**report._asdict()) for shard, report in claim.reports.items()}
    return pb.ShardClaim(wanted=claim.wanted, reports=reports, is_last=claim.is_last)


def shard_claim_from_pb(message: pb.ShardClaim) -> ShardClaim:
    reports = {
        shard: ShardReport(report.problem, report.load, report.batches_per_s)
        for shard, report in message.reports.items()
    }
    return ShardClaim(frozenset(message.wanted), reports, message.is_last)


def log_to_pb(log: StoredLog) -> pb.CoordinatedLog:
    key, bounds, end_offset, producers = log
    return pb.CoordinatedLog(
        key=key, bounds=bounds_to_pb(bounds), end_offset=end_offset, producers=producers
    )


def log_from_pb(message: pb.CoordinatedLog) -> StoredLog:
    bounds = bounds_from_pb(message.bounds)
    return StoredLog(key_from_pb(message.key), bounds, message.end_offset, message.producers)


def logs_to_pb(logs: Iterable[StoredLog]) -> Iterator[pb.CoordinatedLog]:
    """Yields the messages for logs. A log's producer snapshot is split into 1 MiB per message."""
    for log in logs:
        # A log without a producer snapshot still needs one message.
        for start in range(0, len(log.producers) or 1, _SNAPSHOT_PART_BYTES):
            part = log.producers[start : start + _SNAPSHOT_PART_BYTES]
            yield log_to_pb(log._replace(producers=part))


def logs_from_pb(messages: Iterable[pb.CoordinatedLog]) -> list[StoredLog]:
    """Converts messages to logs, joining the producer snapshot of a log that spans several messages."""
    logs = []
    for _, group in groupby(map(log_from_pb, messages), lambda log: log.key):
        parts = list(group)
        logs.append(parts[0]._replace(producers=b"".join(part.producers for part in parts)))
    return logs


def chunk_to_pb(chunk: Chunk) -> pb.JournalChunk:
    return pb.JournalChunk(**chunk._asdict())


def chunk_from_pb(message: pb.JournalChunk) -> Chunk:
    return Chunk(key_from_pb(message.key), *(getattr(message, name) for name in Chunk._fields[1:]))


def mirror_object_to_pb(name: MirrorObject) -> mirror_pb.MirrorObject:
    return mirror_pb.MirrorObject(**name._asdict())


def mirror_object_from_pb(message: mirror_pb.MirrorObject) -> MirrorObject:
    return MirrorObject(message.wal_epoch, message.shard, message.term, message.last_sequence)
