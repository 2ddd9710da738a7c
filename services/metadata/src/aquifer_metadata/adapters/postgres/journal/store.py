"""Rounds, leases and checkpoints. Nothing here locks the cluster row."""

import uuid
from collections.abc import AsyncIterator, Collection, Sequence
from datetime import timedelta
from typing import Any, Final

from aquifer_core.errors import InvalidRequestError, NotLeaderError
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.logs import LogKey, log_key, split_key
from aquifer_core.journal.rounds import Head, Round, decode_rounds
from aquifer_core.journal.store import (
    Checkpoint,
    Chunk,
    EpochUse,
    Lease,
    ShardInfo,
    Shards,
    StoredLog,
)
from sqlalchemy import BigInteger, Row, case, cast, func, select, text, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.change_log import not_initialized
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.tables import cluster, coordinated_chunk, journal_shard
from aquifer_metadata.adapters.postgres.wal.catalog import DELETION_SUSPENDED

_LEASE: Final = timedelta(seconds=6)
_CHECKPOINTS: Final = 0x4A524E4C
_SHARD: Final = journal_shard.c
_IS_LEASED: Final = _SHARD.lease_expires_at > func.clock_timestamp()
_OWNED: Final = "shard = %(shard)s AND term = %(term)s AND lease_expires_at > clock_timestamp()"
_APPEND: Final = DriverStatement(f"""
WITH moved AS (
  UPDATE journal_shard SET head_sequence = head_sequence + 1, head_hash = %(hash)s
  WHERE {_OWNED} AND head_hash = %(previous)s RETURNING shard, head_sequence)
INSERT INTO journal SELECT shard, head_sequence, %(wal_epoch)s, %(data)b FROM moved RETURNING sequence
""")
_HAS_HEAD: Final = DriverStatement(
    f"SELECT shard FROM journal_shard WHERE {_OWNED} AND head_hash = %(hash)s"
)
# Reads stop at the first row that reaches the size, without unpacking the rest.
_ROUNDS: Final = text("""
SELECT sequence, data FROM (
  SELECT *, sum(length(data)) OVER (ORDER BY sequence) - length(data) AS before
  FROM (SELECT * FROM journal WHERE shard = :shard AND sequence > :after ORDER BY sequence LIMIT 1000) page
) sized WHERE before < 4000000 ORDER BY sequence
""")
_CHUNKS: Final = text("""
SELECT * FROM (
  SELECT *, sum(length(entries)) OVER (ORDER BY end_offset) - length(entries) AS before FROM (
    SELECT * FROM coordinated_chunk WHERE topic_id = :topic_id AND partition = :partition AND end_offset > :offset
    ORDER BY end_offset LIMIT 100) page
) sized WHERE before < 500000 ORDER BY end_offset
""")
_KEYS: Final = "CAST(:topic_id AS uuid[]), CAST(:partition AS int[])"
_LOGS: Final = text(f"""
SELECT * FROM coordinated_log JOIN unnest({_KEYS}) k (topic_id, partition) USING (topic_id, partition)
WHERE shard = :shard
""")
_SAVE_LOGS: Final = text(f"""
WITH saved AS (
  UPDATE coordinated_log l SET leader_epoch = n.leader_epoch, log_start_offset = n.log_start_offset,
    released_offset = n.released_offset, released_epoch = n.released_epoch, end_offset = n.end_offset, producers = n.producers
  FROM unnest({_KEYS}, CAST(:leader_epoch AS int[]), CAST(:log_start_offset AS bigint[]), CAST(:released_offset AS bigint[]),
    CAST(:released_epoch AS int[]), CAST(:end_offset AS bigint[]), CAST(:producers AS bytea[])
  ) n (topic_id, partition, leader_epoch, log_start_offset, released_offset, released_epoch, end_offset, producers)
  WHERE (l.topic_id, l.partition) = (n.topic_id, n.partition) AND shard = :shard RETURNING l.*)
DELETE FROM coordinated_chunk c USING saved
WHERE (c.topic_id, c.partition) = (saved.topic_id, saved.partition) AND c.end_offset <= released_offset
""")
_SAVE_CHUNKS: Final = text(f"""
INSERT INTO coordinated_chunk (topic_id, partition, start_offset, end_offset, first_wal_epoch, last_wal_epoch, entries)
SELECT n.* FROM unnest({_KEYS}, CAST(:start_offset AS bigint[]), CAST(:end_offset AS bigint[]),
  CAST(:first_wal_epoch AS bigint[]), CAST(:last_wal_epoch AS bigint[]), CAST(:entries AS bytea[])
) n (topic_id, partition, start_offset, end_offset, first_wal_epoch, last_wal_epoch, entries)
JOIN coordinated_log USING (topic_id, partition) WHERE shard = :shard
""")
_TRIM: Final = text(
    "DELETE FROM journal WHERE shard = :shard AND sequence <= :sequence AND wal_epoch <= :floor"
)


class SqlJournalStore:
    """Implements `JournalStore`."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def describe(self) -> Shards:
        return await self._database.read(_shards)

    async def claim(self, owner: str, address: str) -> Shards:
        is_renewal = _IS_LEASED & (_SHARD.owner == owner)
        now_us = cast(func.extract("epoch", func.clock_timestamp()) * 1_000_000, BigInteger)
        statement = (
            update(journal_shard)
            .where(is_renewal | ~_IS_LEASED)
            .values(
                term=case((is_renewal, _SHARD.term), else_=func.greatest(_SHARD.term + 1, now_us)),
                owner=owner,
                address=address,
                lease_expires_at=func.clock_timestamp() + _LEASE,
            )
        )

        async def work(connection: AsyncConnection) -> Shards:
            await connection.execute(statement)
            return await _shards(connection)

        return await self._database.write(work)

    async def release(self, lease: Lease) -> None:
        statement = (
            update(journal_shard)
            .where(_SHARD.shard == lease.shard, _SHARD.term == lease.term)
            .values(lease_expires_at=func.to_timestamp(0))
        )
        await self._database.write(lambda connection: connection.execute(statement))

    async def append(self, lease: Lease, previous: Head, added: Round | None) -> None:
        if added is not None:
            if added.previous != previous:
                raise InvalidRequestError("the round does not follow the given head")
            values = lease._asdict() | {
                "previous": previous.hash,
                "hash": added.head.hash,
                "wal_epoch": added.wal_epoch,
                "data": added.data,
            }
            if await self._database.write_once(lambda connection: _APPEND.rows(connection, values)):
                return
        head = lease._asdict() | {"hash": added.head.hash if added else previous.hash}
        if not await self._database.read(lambda connection: _HAS_HEAD.rows(connection, head)):
            raise _deposed(lease)

    async def rounds(self, shard: int) -> AsyncIterator[Round]:
        after = 0
        while rows := await self._rows(_ROUNDS, {"shard": shard, "after": after}):
            for row in rows:
                for each in decode_rounds(row.data):
                    yield each
            after = rows[-1].sequence

    async def logs(self, shard: int, keys: Collection[LogKey]) -> Sequence[StoredLog]:
        return [
            StoredLog(
                _key(row),
                Bounds(*(getattr(row, name) for name in Bounds._fields)),
                row.end_offset,
                row.producers,
            )
            for row in await self._rows(_LOGS, {"shard": shard, **_key_columns(keys)})
        ]

    async def chunks(self, key: LogKey, offset: int) -> Sequence[Chunk]:
        values = {name: column[0] for name, column in _key_columns([key]).items()}
        return [
            Chunk(key, *(getattr(row, name) for name in Chunk._fields[1:]))
            for row in await self._rows(_CHUNKS, {"offset": offset, **values})
        ]

    async def checkpoint(self, lease: Lease, checkpoint: Checkpoint) -> None:
        logs, chunks = checkpoint.logs, checkpoint.chunks
        shard = {"shard": lease.shard}
        log_values = shard | _key_columns([each.key for each in logs])
        log_values |= _columns([each.bounds for each in logs], Bounds._fields)
        log_values |= _columns(logs, ("end_offset", "producers"))
        chunk_values = shard | _key_columns([each.key for each in chunks])
        chunk_values |= _columns(chunks, Chunk._fields[1:])
        is_owned = (_SHARD.shard == lease.shard) & (_SHARD.term == lease.term) & _IS_LEASED
        is_new = _SHARD.checkpoint_sequence < checkpoint.sequence
        advance = update(journal_shard).where(is_owned, is_new)
        advance = advance.values(checkpoint_sequence=checkpoint.sequence, floor=checkpoint.floor)

        async def work(connection: AsyncConnection) -> None:
            # Checkpoints queue here. The shard's row is locked last, so that rounds do not wait.
            await connection.execute(select(func.pg_advisory_xact_lock(_CHECKPOINTS, lease.shard)))
            due = await connection.scalar(select(is_new).where(is_owned))
            if due is None:
                raise _deposed(lease)
            if due:
                await connection.execute(_SAVE_CHUNKS, chunk_values)
                await connection.execute(_SAVE_LOGS, log_values)
                trimmed = {"sequence": checkpoint.sequence, "floor": checkpoint.floor}
                await connection.execute(_TRIM, shard | trimmed)
                if not (await connection.execute(advance)).rowcount:
                    raise _deposed(lease)

        await self._database.write(work)

    async def epoch_use(self) -> EpochUse | None:
        chunk = coordinated_chunk.c

        async def work(connection: AsyncConnection) -> EpochUse | None:
            shards = await _shards(connection)
            if not shards.shards or await connection.scalar(text(f"SELECT {DELETION_SUSPENDED}")):
                return None
            floor = min(each.floor for each in shards.shards)
            ranges = select(chunk.first_wal_epoch, chunk.last_wal_epoch).distinct()
            rows = await connection.execute(ranges.where(chunk.first_wal_epoch <= floor))
            used = frozenset((first, last) for first, last in rows)
            return EpochUse(cluster_id=shards.cluster_id, floor=floor, used=used)

        return await self._database.snapshot(work)

    async def _rows(self, query: Any, values: dict[str, Any]) -> Sequence[Row[Any]]:
        async def work(connection: AsyncConnection) -> Sequence[Row[Any]]:
            return (await connection.execute(query, values)).all()

        return await self._database.read(work)


async def _shards(connection: AsyncConnection) -> Shards:
    query = select(cluster.c.cluster_id, cluster.c.wal_epoch, cluster.c.wal_floor)
    if (found := (await connection.execute(query)).one_or_none()) is None:
        raise not_initialized()
    rows = await connection.execute(
        select(journal_shard, _IS_LEASED.label("is_leased")).order_by(_SHARD.shard)
    )
    shards = tuple(
        ShardInfo(
            shard=row.shard,
            term=row.term,
            owner=row.owner if row.is_leased else "",
            address=row.address,
            head=Head(row.head_sequence, row.head_hash),
            checkpoint_sequence=row.checkpoint_sequence,
            floor=row.floor,
        )
        for row in rows
    )
    return Shards(**found._asdict(), shards=shards)


def _deposed(lease: Lease) -> NotLeaderError:
    return NotLeaderError(
        f"the lease on shard {lease.shard} in term {lease.term} has ended, or its journal has another head"
    )


def _key(row: Row[Any]) -> LogKey:
    return log_key(KafkaUuid(row.topic_id.bytes), row.partition)


def _key_columns(keys: Collection[LogKey]) -> dict[str, Any]:
    pairs = [split_key(each) for each in keys]
    return {
        "topic_id": [uuid.UUID(bytes=topic_id.raw) for topic_id, _ in pairs],
        "partition": [partition for _, partition in pairs],
    }


def _columns(values: Sequence[object], names: Sequence[str]) -> dict[str, Any]:
    return {name: [getattr(each, name) for each in values] for name in names}
