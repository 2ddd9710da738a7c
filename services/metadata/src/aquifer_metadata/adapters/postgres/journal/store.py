"""Stores the journal's rounds, the leases on its shards, and its checkpoints in PostgreSQL.

A shard's *head* is the sequence number and hash of its last round. A checkpoint stores *logs* (each
partition's offsets and producer snapshot) and *chunks* (the journal entries of a range of a
partition's offsets). A log's snapshot may be stored in several *parts*: a whole snapshot, and the
changes since.

Only `require_round`, when it finds that a round was lost, locks the cluster row.
"""

import asyncio
import json
import uuid
from collections.abc import AsyncGenerator, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from aquifer_core.cluster_metadata import topology
from aquifer_core.cluster_metadata.database_position import REBUILD_REMEDY
from aquifer_core.errors import (
    ErrorReason,
    InvalidConfigurationError,
    InvalidRequestError,
    NotLeaderError,
    RemoteStorageUnavailableError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.generations import generation_of, start_of
from aquifer_core.journal.logs import LogKey, log_key, split_key
from aquifer_core.journal.rounds import Head, Round, decode_rounds
from aquifer_core.journal.shards import FIRST_SHARD
from aquifer_core.journal.store import (
    LEASE_S,
    Checkpoint,
    Chunk,
    EpochUse,
    Lease,
    ShardClaim,
    ShardInfo,
    ShardReport,
    Shards,
    StoredLog,
)
from sqlalchemy import func, select, text, tuple_, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.engine.versioned_rows import REPLAN_RUNS, at_least
from aquifer_metadata.adapters.postgres.journal import producers
from aquifer_metadata.adapters.postgres.recovery import positions
from aquifer_metadata.adapters.postgres.recovery.state import load_state
from aquifer_metadata.adapters.postgres.tables import (
    coordinated_chunk,
    coordinated_log,
    journal_shard,
)
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED, KEEPS_WAL_FILES
from aquifer_metadata.domain.recovery.awaited import Protection
from aquifer_metadata.domain.rollback import RollbackDetector

_CHECKPOINT_LOCK_ID: Final = 0x4A524E4C
_STATEMENT_BYTES: Final = 8 << 20
_ROW_OVERHEAD_BYTES: Final = 200
# Encoding the rows of a statement holds up the service's other requests.
_ROWS_PER_STATEMENT: Final = 4_000
# A new epoch starts a checkpoint in every shard. Together they would take all connections, and hold
# up claims until leases end.
_MAX_CHECKPOINTS: Final = 2
# The first change of a log also moves its snapshot, which may have megabytes.
_AMENDED_PER_STATEMENT: Final = 100
_SHARD: Final = journal_shard.c
_IS_LEASED: Final = _SHARD.lease_expires_at > func.clock_timestamp()
# The rows of `journal_shard`, each found by one descent of its index.
_LAST: Final = "ORDER BY shard DESC, head_sequence DESC LIMIT 1"
_CURRENT_SHARDS: Final = f"""RECURSIVE shards AS (
  (SELECT * FROM journal_shard {_LAST}) UNION ALL
  SELECT below.* FROM shards, LATERAL (SELECT * FROM journal_shard WHERE shard < shards.shard {_LAST}) below)"""
_IS_CLAIMED: Final = f"""
(owner = %(owner)s
 OR (lease_expires_at <= clock_timestamp()
     AND coalesce(shard = ANY (CAST(%(wanted)s AS int[])), shard = {FIRST_SHARD})))
"""
_REPORT: Final = "CAST(%(reports)s AS jsonb) -> CAST(shard AS text)"
_UNREACHABLE: Final = "brokers cannot reach it"
# The votes of most brokers decide, and so do those of all that have not withdrawn. If all have, the
# lowest id breaks the tie.
_VERDICT: Final = f"""
SELECT coalesce(2 * count(*) FILTER (WHERE misses) > count(*) OR coalesce(
  bool_and(misses) FILTER (WHERE '{topology.WITHDRAWN_FEATURE}' <> ALL (features)),
  (array_agg(misses ORDER BY broker_id))[1]), false) AS is_unreachable
FROM broker, LATERAL (SELECT CAST(%(vote)s AS text) = ANY (features) AS misses) vote
WHERE alive AND '{topology.COORDINATED_FEATURE}' = ANY (features)"""
# An unreachable owner keeps its leases until it releases them, because only it knows whether it was
# merely too busy to answer. One statement, because rounds wait while their shard's row is locked.
# The table `coordinator` has the standbys too.
_CLAIM: Final = DriverStatement(
    f"""
    WITH {_CURRENT_SHARDS},
    verdict AS ({_VERDICT}),
    claimed AS (SELECT shard, head_sequence FROM shards WHERE {_IS_CLAIMED}),
    forgotten AS (
      DELETE FROM coordinator
      WHERE address IN (
        SELECT address
        FROM coordinator
        WHERE address <> %(address)s AND seen_at < now() - interval '1 hour'
        FOR UPDATE SKIP LOCKED)),
    seen AS (
      INSERT INTO coordinator (address, seen_at, impediment, wanted)
      VALUES (
        %(address)s, now() - make_interval(secs => %(backdated_s)s),
        CASE WHEN (TABLE verdict) THEN '{_UNREACHABLE}' ELSE %(impediment)s END,
        CAST(%(wanted)s AS int[]))
      ON CONFLICT (address) DO UPDATE SET
        seen_at = excluded.seen_at,
        impediment = excluded.impediment,
        wanted = excluded.wanted)
    UPDATE journal_shard
    SET owner = %(owner)s,
      address = %(address)s,
      problem = coalesce({_REPORT} ->> 'problem', %(problem)s),
      load = coalesce(CAST({_REPORT} ->> 'load' AS float8), 0),
      batches_per_s = coalesce(CAST({_REPORT} ->> 'batches_per_s' AS float8), 0),
      term = CASE
        WHEN owner = %(owner)s AND lease_expires_at > clock_timestamp() THEN term
        ELSE greatest(term + 1, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint)
      END,
      lease_expires_at = clock_timestamp() + interval '{LEASE_S} seconds'
    WHERE shard = ANY (ARRAY(SELECT shard FROM claimed))
      AND {at_least("head_sequence", "(SELECT min(head_sequence) FROM claimed)")}
      AND {_IS_CLAIMED}
      AND (
        (%(impediment)s = '' AND (owner = %(owner)s OR NOT (TABLE verdict)))
        OR NOT EXISTS (
          SELECT FROM coordinator
          WHERE address <> %(address)s
            AND impediment = ''
            AND seen_at > now() - interval '3 seconds'))
    RETURNING shard
    """,
    replan_runs=REPLAN_RUNS,
)
# Publishes a standby's address. A standby claims the shard as soon as a broker asks it, instead of
# at its next interval.
_RELEASE: Final = text("""
UPDATE journal_shard s SET owner = '', problem = '', lease_expires_at = to_timestamp(0), address = coalesce((
  SELECT address FROM coordinator c WHERE c.address <> s.address AND seen_at > now() - interval '3 seconds'
  ORDER BY impediment <> '', (s.shard = ANY (wanted)) IS FALSE, seen_at DESC LIMIT 1), '')
WHERE shard = :shard AND term = :term AND owner <> ''
""")


class _ShardRow(NamedTuple):
    """A shard. With `is_standby`, it has no owner, and `address` is that of a running standby."""

    shard: int
    term: int
    is_leased: bool
    owner: str
    is_standby: bool
    address: str
    head_sequence: int
    head_hash: bytes
    checkpoint_sequence: int
    floor: int
    report: ShardReport


class _JournalRow(NamedTuple):
    """One shard if there is any, after the columns that every row repeats.

    Attributes:
        candidates: The shards that each working coordinator wants, by its address.
        unreachable: The addresses of the coordinators that brokers cannot reach.
    """

    cluster_id: str
    wal_epoch: int
    wal_floor: int
    candidates: Mapping[str, Sequence[int]] | None
    unreachable: Sequence[str]
    shard: _ShardRow | None


_SHARDS: Final = Query(
    _JournalRow,
    DriverStatement(f"""
    WITH {_CURRENT_SHARDS}
    SELECT cluster_id, wal_epoch, wal_floor,
      (SELECT jsonb_object_agg(address, wanted)
       FROM coordinator
       WHERE wanted IS NOT NULL AND impediment = '' AND seen_at > now() - interval '3 seconds'
      ) AS candidates,
      ARRAY(
        SELECT address
        FROM coordinator
        WHERE impediment = '{_UNREACHABLE}' AND seen_at > now() - interval '3 seconds'
      ) AS unreachable,
      shard, term,
      lease_expires_at > clock_timestamp() AS is_leased,
      owner,
      owner = ''
        AND address IN (SELECT address FROM coordinator WHERE seen_at > now() - interval '3 seconds')
        AS is_standby,
      address, head_sequence, head_hash, checkpoint_sequence, floor, problem, load, batches_per_s
    FROM cluster
    LEFT JOIN shards ON true
    ORDER BY shard
    """),
)
# A rebuild holds the lease without an address, until it has set the head. It may leave out a shard
# of an earlier generation.
_IS_BEHIND: Final = text(f"""
SELECT CASE WHEN shard = :shard THEN head_sequence ELSE 0 END
FROM journal_shard
WHERE (address <> '' OR lease_expires_at <= clock_timestamp())
  AND (
    (shard = :shard AND head_sequence < :sequence)
    OR (shard = {FIRST_SHARD}
        AND head_sequence < :missing_below
        AND NOT EXISTS (SELECT FROM journal_shard WHERE shard = :shard)))
""")
_OWNED: Final = (
    "shard = %(shard)s AND head_sequence = %(sequence)s AND term = %(term)s AND lease_expires_at "
    "> clock_timestamp()"
)
_ADD_ROUND: Final = f"""moved AS (
  UPDATE journal_shard SET head_sequence = head_sequence + 1, head_hash = %(hash)s
  WHERE {_OWNED} AND head_hash = %(previous)s AND {{}} RETURNING shard, head_sequence),
changed AS (INSERT INTO journal SELECT shard, head_sequence, %(wal_epoch)s, %(data)b FROM moved RETURNING sequence)"""
_APPEND: Final = DriverStatement(
    f"WITH {_ADD_ROUND.format('true')} TABLE changed", replan_runs=REPLAN_RUNS
)
_APPEND_WITH_POSITION: Final = positions.with_position(
    _ADD_ROUND.format(
        f"EXISTS (SELECT FROM journal_shard WHERE {_OWNED} AND EXISTS (TABLE may_change) FOR UPDATE SKIP LOCKED)"
    )
)
_HAS_HEAD: Final = DriverStatement(
    f"SELECT shard FROM journal_shard WHERE {_OWNED} AND head_hash = %(hash)s",
    replan_runs=REPLAN_RUNS,
)
# Reads stop at the first row that reaches the size, without unpacking the rest.
_ROUNDS: Final = text("""
SELECT sequence, data FROM (
  SELECT *, sum(length(data)) OVER (ORDER BY sequence) - length(data) AS before
  FROM (SELECT * FROM journal WHERE shard = :shard AND sequence > :after ORDER BY sequence LIMIT 1000) page
) sized WHERE before < 4000000 ORDER BY sequence
""")
_KEYS: Final = "CAST(:topic_id AS uuid[]), CAST(:partition AS int[])"


class _ChunkRow(NamedTuple):
    """A chunk. `place` is the position of its log in the request, from 1."""

    place: int
    start_offset: int
    end_offset: int
    first_wal_epoch: int
    last_wal_epoch: int
    entries: bytes


_CHUNKS: Final = Query(
    _ChunkRow,
    text(f"""
    SELECT place, start_offset, end_offset, first_wal_epoch, last_wal_epoch, entries
    FROM (
      SELECT place, page.*,
        sum(length(entries)) OVER (ORDER BY place, end_offset) - length(entries) AS before
      FROM unnest({_KEYS}, CAST(:offset AS bigint[]))
          WITH ORDINALITY k (topic_id, partition, start, place),
        LATERAL (
          SELECT *
          FROM coordinated_chunk c
          WHERE (c.topic_id, c.partition) = (k.topic_id, k.partition) AND end_offset > start
          ORDER BY end_offset LIMIT 32) page) sized
    WHERE before < 500000
    ORDER BY place, end_offset
    """),
)
# Encoding these arrays as text would take most of a checkpoint's time.
_BINARY_KEYS: Final = "CAST(%(topic_id)b AS uuid[]), CAST(%(partition)b AS int[])"
_NAMED: Final = f"unnest({_BINARY_KEYS}) n (topic_id, partition)"
_READ_LOGS: Final = f"""
SELECT topic_id, partition, end_offset, {{}} AS producers, {", ".join(Bounds._fields)}
FROM coordinated_log l JOIN {_NAMED} USING (topic_id, partition) WHERE shard = %(shard)s
"""


class _LogRow(NamedTuple):
    """A log, with the snapshots that together are its producers."""

    topic_id: KafkaUuid
    partition: int
    end_offset: int
    producers: Sequence[bytes]
    bounds: Bounds


_LOGS: Final = Query(_LogRow, DriverStatement(_READ_LOGS.format(producers.PARTS)))


class _BriefLogRow(NamedTuple):
    """A log, with the brief form of its producers."""

    topic_id: KafkaUuid
    partition: int
    end_offset: int
    producers: bytes
    bounds: Bounds


_BRIEF_LOGS: Final = Query(_BriefLogRow, DriverStatement(_READ_LOGS.format(producers.BRIEF)))
_QUIET_LOGS: Final = text("""
SELECT topic_id, partition FROM coordinated_log WHERE shard = :shard AND length(producers) > 0
  AND (producers_stored_at IS NULL OR extract(epoch FROM now() - producers_stored_at) >= CAST(:quiet_s AS float8))
ORDER BY producers_stored_at NULLS FIRST LIMIT 2000
""")
_SAVE: Final = f"""
WITH saved AS (
  UPDATE coordinated_log l
  SET leader_epoch = n.leader_epoch,
    log_start_offset = n.log_start_offset,
    released_offset = n.released_offset,
    released_epoch = n.released_epoch,
    end_offset = n.end_offset,
    producers = {{}},
    producers_stored_at = {{}}
  FROM unnest(
      {_BINARY_KEYS}, CAST(%(leader_epoch)b AS int[]), CAST(%(log_start_offset)b AS bigint[]),
      CAST(%(released_offset)b AS bigint[]), CAST(%(released_epoch)b AS int[]),
      CAST(%(end_offset)b AS bigint[]), CAST(%(producers)b AS bytea[]))
    n (topic_id, partition, leader_epoch, log_start_offset, released_offset, released_epoch,
       end_offset, producers)
  WHERE (l.topic_id, l.partition) = (n.topic_id, n.partition) AND shard = %(shard)s
  RETURNING l.topic_id, l.partition, l.released_offset)
DELETE FROM coordinated_chunk c
USING saved
WHERE (c.topic_id, c.partition) = (saved.topic_id, saved.partition)
  AND c.end_offset <= released_offset
  AND NOT EXISTS (SELECT FROM topic t WHERE t.topic_id = c.topic_id AND {KEEPS_WAL_FILES})
RETURNING NULL
"""
_SAVE_LOGS: Final = DriverStatement(_SAVE.format("n.producers", "now()"))
_SAVE_AMENDED: Final = DriverStatement(
    _SAVE.format(
        producers.AMENDED, "CASE WHEN n.producers = '' THEN l.producers_stored_at ELSE now() END"
    )
)
_DROP_PARTS: Final = DriverStatement(producers.drop_parts(_NAMED, only_void=False))
_DROP_VOID_PARTS: Final = DriverStatement(producers.drop_parts(_NAMED, only_void=True))
_ADD_PARTS: Final = DriverStatement(
    producers.add_parts(
        f"unnest({_BINARY_KEYS}, CAST(%(producers)b AS bytea[])) n (topic_id, partition, producers)"
    )
)
_SAVE_CHUNKS: Final = DriverStatement(f"""
INSERT INTO coordinated_chunk (topic_id, partition, start_offset, end_offset, first_wal_epoch, last_wal_epoch, entries)
SELECT n.* FROM unnest({_BINARY_KEYS}, CAST(%(start_offset)b AS bigint[]), CAST(%(end_offset)b AS bigint[]),
  CAST(%(first_wal_epoch)b AS bigint[]), CAST(%(last_wal_epoch)b AS bigint[]), CAST(%(entries)b AS bytea[])
) n (topic_id, partition, start_offset, end_offset, first_wal_epoch, last_wal_epoch, entries)
JOIN coordinated_log USING (topic_id, partition) WHERE shard = %(shard)s RETURNING NULL
""")
_TRIM: Final = text(
    "DELETE FROM journal WHERE shard = :shard AND sequence <= :sequence AND wal_epoch <= :floor"
)


class SqlJournalStore:
    """Implements `JournalStore` on PostgreSQL.

    With a rollback detector, an append returns only once the detector's database position includes
    the new round, so that a later loss of the round is noticed.
    """

    def __init__(
        self,
        database: Database,
        detector: RollbackDetector | None = None,
        protection: Protection | None = None,
    ) -> None:
        self._protection = protection
        self._detector = detector
        self._database = database
        self._reserved = database.reserved
        self._checkpoint_slots = asyncio.Semaphore(_MAX_CHECKPOINTS)

    async def describe(self) -> Shards:
        return await self._database.read(describe_shards)

    async def claim(
        self,
        owner: str,
        address: str,
        problem: str = "",
        impediment: str = "",
        shards: ShardClaim | None = None,
    ) -> Shards:
        """Renews a coordinator's leases, gives it the ownerless shards that it wants, and returns all shards.

        Args:
            owner: Identifies the coordinator's process.
            problem: Why it cannot serve its shard. Used only without `shards`.
            impediment: Why it should not own a shard. It then gets no lease while another running
                coordinator has no impediment.
            shards: The shards that it wants, and its reports on those that it owns. With None, it
                asks for the journal's only shard.

        Raises:
            InvalidConfigurationError: `shards` is None, but the journal has several shards.
        """
        if shards is None and len((await self._reserved.read(describe_shards)).shards) > 1:
            # A coordinator that names no shards does not follow the rules that keep several shards
            # safe: J8 and a part of J4 in docs/internals/coordinator.md.
            raise InvalidConfigurationError(
                f"the coordinator at {address} has not said which shards it wants, although the "
                "journal has several; set `shards` in its claim"
            )
        reports = shards.reports if shards else {}
        values = {
            "owner": owner,
            "address": address,
            "problem": "" if shards else problem,
            "impediment": impediment,
            # A broker that cannot reach this coordinator lists this text among its features.
            "vote": topology.MISSED_COORDINATOR + address,
            # A stopping coordinator is recorded as seen earlier, so it does not count as running.
            "backdated_s": LEASE_S if shards and shards.is_last else 0.0,
            "wanted": sorted(shards.wanted) if shards else None,
            "reports": json.dumps({shard: report._asdict() for shard, report in reports.items()}),
        }
        await self._reserved.write_once(lambda connection: _CLAIM.rows(connection, values))
        return await self._reserved.read(describe_shards)

    async def release(self, lease: Lease) -> None:
        await self._database.execute(_RELEASE, lease._asdict())

    async def append(self, lease: Lease, previous: Head, added: Round | None) -> bool:
        if added is None:
            await self._require_head(lease, previous)
        else:
            await self._add(lease, previous, added)
        return self._protection is not None and await self._protection.protects_commits()

    async def _add(self, lease: Lease, previous: Head, added: Round) -> None:
        """Appends a round after the head `previous`, and waits until the database position includes it.

        Raises:
            InvalidRequestError: The round does not follow `previous`.
            NotLeaderError: The lease has ended, or the journal has another head.
        """
        if added.previous != previous:
            raise InvalidRequestError("the round does not follow the given head")
        values = lease._asdict() | {
            "sequence": previous.sequence,
            "previous": previous.hash,
            "hash": added.head.hash,
            "wal_epoch": added.wal_epoch,
            "data": added.data,
        }
        append_with_position = partial(
            positions.advance, self._reserved, _APPEND_WITH_POSITION, values
        )
        # First try to commit the round and a new position together, which saves a commit.
        if self._detector and await self._detector.try_covered_change(append_with_position):
            return
        # Otherwise append the round alone, and then wait for a position that includes it.
        mark_before_append = self._reserved.mark
        if not await self._reserved.write_once(lambda connection: _APPEND.rows(connection, values)):
            # Nothing was appended. That is a success if an earlier attempt stored the round.
            await self._require_head(lease, added.head)
        if self._detector:
            await self._detector.cover_change(mark_before_append)

    async def _require_head(self, lease: Lease, head: Head) -> None:
        """Raises `NotLeaderError` unless the lease is still held and the shard's head is `head`."""
        values = lease._asdict() | head._asdict()
        if not await self._reserved.read(lambda connection: _HAS_HEAD.rows(connection, values)):
            raise _lease_lost_error(lease)

    async def require_round(self, shard: int, sequence: int) -> None:
        """Checks that the database still has a shard's journal up to the round `sequence`.

        Raises:
            RemoteStorageUnavailableError: The round or its whole shard is missing. The database is
                marked as outdated first.
        """
        generation = generation_of(sequence)
        # If the whole shard is missing, that is a loss only if the first shard's head is below
        # `missing_below`. This excludes two harmless cases:
        # - `sequence` is only the start of a generation, so the shard never had a round.
        # - The first shard is in a later generation, whose rebuild may have left this shard out.
        is_round = sequence > start_of(generation).sequence
        missing_below = start_of(generation + 1).sequence if is_round else 0
        values = {"shard": shard, "sequence": sequence, "missing_below": missing_below}

        async def work(connection: AsyncConnection) -> int | None:
            """Marks the database as outdated and returns the shard's head; None if not behind."""
            changes = await change_log.begin(connection)
            stored_head: int | None = await connection.scalar(_IS_BEHIND, values)
            if stored_head is not None:
                await positions.mark_outdated(changes, await load_state(connection))
            return stored_head

        seems_behind = await self._database.rows(_IS_BEHIND, values)
        if not seems_behind:
            return
        # Check again in a write, under the cluster's lock. A PostgreSQL standby that merely lags
        # refuses the write, and so is not marked as outdated.
        stored_head = await self._database.write(work)
        if stored_head is not None:
            raise RemoteStorageUnavailableError(
                f"the database is out of date: the journal of shard {shard} ends at round {stored_head},"
                f" but it had round {sequence}; {REBUILD_REMEDY}",
                reason=ErrorReason.DATABASE_OUTDATED,
            )

    async def rounds(self, shard: int, after: int = 0) -> AsyncGenerator[Round]:
        while rows := await self._database.rows(_ROUNDS, {"shard": shard, "after": after}):
            for row in rows:
                for journal_round in decode_rounds(row.data):
                    yield journal_round
            after = rows[-1].sequence

    async def logs(self, shard: int, keys: Collection[LogKey]) -> Sequence[StoredLog]:
        return [
            StoredLog(
                log_key(row.topic_id, row.partition),
                row.bounds,
                row.end_offset,
                producers.snapshot_from(row.producers),
            )
            for row in await self._database.fetch(_LOGS, {"shard": shard, **_key_columns(keys)})
        ]

    async def brief_logs(self, shard: int, keys: Collection[LogKey]) -> Sequence[StoredLog]:
        """Reads the checkpointed state of logs, with a stub in place of each large producer snapshot."""
        return [
            StoredLog(
                log_key(row.topic_id, row.partition), row.bounds, row.end_offset, row.producers
            )
            for row in await self._database.fetch(
                _BRIEF_LOGS, {"shard": shard, **_key_columns(keys)}
            )
        ]

    async def quiet_logs(self, shard: int, quiet_ms: int) -> Sequence[LogKey]:
        rows = await self._database.rows(_QUIET_LOGS, {"shard": shard, "quiet_s": quiet_ms / 1000})
        return [_key(topic_id, partition) for topic_id, partition in rows]

    async def chunks(self, offsets: Mapping[LogKey, int]) -> Sequence[Chunk]:
        """Reads, for one log after the other, the first chunks that end after the log's given offset.

        The result stops at a size limit, so it may lack the later logs.
        """
        keys = list(offsets)
        values = {"offset": list(offsets.values()), **_key_columns(keys)}
        return [
            Chunk(
                key=keys[row.place - 1],  # SQL counts positions from 1.
                start_offset=row.start_offset,
                end_offset=row.end_offset,
                first_wal_epoch=row.first_wal_epoch,
                last_wal_epoch=row.last_wal_epoch,
                entries=row.entries,
            )
            for row in await self._database.fetch(_CHUNKS, values)
        ]

    async def checkpoint(self, lease: Lease, checkpoint: Checkpoint) -> None:
        """Stores a checkpoint's chunks and logs, and deletes the rounds and chunks that it makes needless.

        Does nothing if the shard already has this checkpoint or a later one.

        Raises:
            NotLeaderError: The lease has ended, or the checkpoint is ahead of the shard's head.
        """
        shard = {"shard": lease.shard}
        is_owned = (_SHARD.shard == lease.shard) & (_SHARD.term == lease.term) & _IS_LEASED
        is_owned &= _SHARD.head_sequence >= checkpoint.sequence
        record_checkpoint = update(journal_shard).where(is_owned)
        record_checkpoint = record_checkpoint.values(
            checkpoint_sequence=checkpoint.sequence, floor=checkpoint.floor
        )

        async def work(connection: AsyncConnection) -> None:
            # Checkpoints queue here. The shard's row is locked last, so that rounds do not wait.
            await connection.execute(
                select(func.pg_advisory_xact_lock(_CHECKPOINT_LOCK_ID, lease.shard))
            )
            shard_row = (
                await connection.execute(select(journal_shard).where(is_owned))
            ).one_or_none()
            if shard_row is None:
                raise _lease_lost_error(lease)
            if shard_row.checkpoint_sequence >= checkpoint.sequence:
                return
            for chunks in _in_statements(checkpoint.chunks):
                values = shard | _key_columns([chunk.key for chunk in chunks])
                values |= _columns(chunks, Chunk._fields[1:])  # All fields but the key.
                await _SAVE_CHUNKS.rows(connection, values)
            # These logs come with a whole producer snapshot, which replaces the stored parts.
            for logs in _in_statements(checkpoint.logs):
                values = shard | _log_columns(logs)
                await _SAVE_LOGS.rows(connection, values)
                await _DROP_PARTS.rows(connection, values)
            # Amended logs come with only the producers that have changed.
            for logs in _in_statements(checkpoint.amended, max_rows=_AMENDED_PER_STATEMENT):
                await _save_amended_logs(
                    connection, shard | {"sequence": checkpoint.sequence}, logs
                )
            # Delete the checkpointed rounds whose WAL files can get no more commits.
            trim_limits = {"sequence": checkpoint.sequence, "floor": checkpoint.floor}
            await connection.execute(_TRIM, shard | trim_limits)
            # The update checks the lease again, because it may have ended meanwhile.
            if not (await connection.execute(record_checkpoint)).rowcount:
                raise _lease_lost_error(lease)

        async with self._checkpoint_slots:
            await self._database.write(work)

    async def epoch_use(self, shard: int | None = None) -> EpochUse | None:
        """Returns which WAL epochs are still needed, or None while no WAL file may be deleted.

        The needed epochs are those above the lowest floor of any shard, those that chunks refer to,
        and those that a repeat of an unconfirmed rebuild may need.

        With `shard`, only that shard's chunks count. Such an answer must not be used to delete
        files, because other shards may need them.
        """
        chunk = coordinated_chunk.c

        async def work(connection: AsyncConnection) -> EpochUse | None:
            shards = await describe_shards(connection)
            if not shards.shards or await connection.scalar(text(f"SELECT {DELETION_SUSPENDED}")):
                return None
            floor = min(info.floor for info in shards.shards)
            ranges = select(chunk.first_wal_epoch, chunk.last_wal_epoch).distinct()
            if shard is not None:
                log = coordinated_log.c
                of_shard = select(log.topic_id, log.partition).where(log.shard == shard)
                ranges = ranges.where(tuple_(chunk.topic_id, chunk.partition).in_(of_shard))
            rows = await connection.execute(ranges.where(chunk.first_wal_epoch <= floor))
            used = frozenset((first, last) for first, last in rows)
            used |= await positions.unconfirmed_epochs(connection)
            return EpochUse(cluster_id=shards.cluster_id, floor=floor, used=used)

        return await self._database.snapshot(work)


async def _save_amended_logs(
    connection: AsyncConnection, common: dict[str, Any], logs: Sequence[StoredLog]
) -> None:
    """Stores logs whose `producers` hold only the changes since the last checkpoint.

    Each change is added as a new part of the log's snapshot, after deleting the parts that a whole
    snapshot has superseded. `common` has the statements' `shard` and `sequence`.
    """
    if changed := [log for log in logs if log.producers]:
        values = common | _log_columns(changed)
        await _DROP_VOID_PARTS.rows(connection, values)
        await _ADD_PARTS.rows(connection, values)
    await _SAVE_AMENDED.rows(connection, common | _log_columns(logs))


async def describe_shards(connection: AsyncConnection) -> Shards:
    """Reads the shards, and the coordinators that can own them."""
    if not (rows := await _SHARDS.rows(connection)):
        raise change_log.not_initialized()
    common = rows[0]  # Every row repeats the columns that describe the cluster.
    candidates = common.candidates or {}
    return Shards(
        cluster_id=common.cluster_id,
        wal_epoch=common.wal_epoch,
        wal_floor=common.wal_floor,
        shards=tuple(_shard_info(row.shard) for row in rows if row.shard is not None),
        candidates={address: frozenset(wanted) for address, wanted in candidates.items()},
        unreachable=frozenset(common.unreachable),
    )


def _shard_info(row: _ShardRow) -> ShardInfo:
    """Converts a shard's row, leaving out the owner and its report if the lease has expired."""
    report = row.report if row.is_leased else ShardReport()
    return ShardInfo(
        shard=row.shard,
        term=row.term,
        owner=row.owner if row.is_leased else "",
        address=row.address if row.is_leased or row.is_standby else "",
        head=Head(row.head_sequence, row.head_hash),
        checkpoint_sequence=row.checkpoint_sequence,
        floor=row.floor,
        problem=report.problem,
        load=report.load,
        batches_per_s=report.batches_per_s,
    )


def _in_statements[T: (Chunk, StoredLog)](
    items: Sequence[T], max_rows: int = _ROWS_PER_STATEMENT
) -> Iterator[Sequence[T]]:
    """Splits rows into groups that one statement can store within the statement timeout.

    A group ends at `max_rows` rows or about `_STATEMENT_BYTES`. A row's size is estimated from its
    last field, which holds a chunk's entries or a log's producers.
    """
    start = size_bytes = 0
    for end, element in enumerate(items, 1):
        size_bytes += _ROW_OVERHEAD_BYTES + len(element[-1])
        if size_bytes >= _STATEMENT_BYTES or end - start == max_rows or end == len(items):
            yield items[start:end]
            start, size_bytes = end, 0


def _lease_lost_error(lease: Lease) -> NotLeaderError:
    return NotLeaderError(
        f"the lease on shard {lease.shard} in term {lease.term} has ended, or its journal has another head"
    )


def _key(topic_id: uuid.UUID, partition: int) -> LogKey:
    return log_key(KafkaUuid(topic_id.bytes), partition)


def _log_columns(logs: Sequence[StoredLog]) -> dict[str, Any]:
    values = _key_columns([log.key for log in logs])
    values |= _columns([log.bounds for log in logs], Bounds._fields)
    return values | _columns(logs, ("end_offset", "producers"))


def _key_columns(keys: Collection[LogKey]) -> dict[str, Any]:
    pairs = [split_key(key) for key in keys]
    return {
        "topic_id": [uuid.UUID(bytes=topic_id.raw) for topic_id, _ in pairs],
        "partition": [partition for _, partition in pairs],
    }


def _columns(values: Sequence[object], names: Sequence[str]) -> dict[str, Any]:
    return {name: [getattr(value, name) for value in values] for name in names}
