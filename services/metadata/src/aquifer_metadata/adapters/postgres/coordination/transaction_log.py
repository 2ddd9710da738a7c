"""Transaction coordinator state and pending group offsets."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import asdict
from typing import Any, Final

from aquifer_core.bounds.coordination import TRANSACTION_OFFSETS
from aquifer_core.cluster_metadata.topology import Coordination, GroupOffset
from aquifer_core.cluster_metadata.transactions import (
    PREPARED,
    ProducerIdentity,
    Stored,
    Transaction,
    TransactionPhase,
)
from aquifer_core.errors import ConcurrentUpdateError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Row,
    bindparam,
    case,
    cast,
    func,
    select,
    text,
    update,
)
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.coordination.groups import check_coordination
from aquifer_metadata.adapters.postgres.engine.batched_update import BatchedUpdate
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.versioned_rows import MAX_COUNTER
from aquifer_metadata.adapters.postgres.tables import (
    UNFINISHED_TRANSACTION,
    pending_group_offset,
    topic,
    transaction_log,
)

_PAGE_SIZE: Final = 100
_EXPIRY_BATCH: Final = 10_000
_COLUMNS: Final = transaction_log.c
_PRODUCERS: Final = ("producer", "previous_producer", "marker_producer")
IS_PREPARED: Final = _COLUMNS.phase.in_([phase.value for phase in PREPARED])
TAKEOVER: Final = {
    "coordinator_epoch": _COLUMNS.coordinator_epoch + 1,
    "decided_epoch": case((IS_PREPARED, _COLUMNS.coordinator_epoch + 1), else_=0),
    "version": _COLUMNS.version + 1,
}
"""After this update, the coordinator must write every marker again, in a higher epoch, before the next transaction."""
_EXPIRE: Final = text(f"""
DELETE FROM transaction_log WHERE ctid = ANY (ARRAY(
  SELECT ctid FROM transaction_log WHERE NOT ({UNFINISHED_TRANSACTION}) AND updated_ms < :before_ms
  ORDER BY updated_ms LIMIT {_EXPIRY_BATCH} FOR UPDATE SKIP LOCKED))
""")

# Versions start at the clock, so that an id that expires and returns never repeats one.
_CREATE: Final = (
    insert(transaction_log)
    .values(version=cast(func.extract("epoch", func.now()) * 1_000_000, BigInteger))
    .on_conflict_do_nothing()
    .returning(_COLUMNS.version)
)
_REPLACE: Final = (
    update(transaction_log)
    .where(_COLUMNS.transactional_id == bindparam("id"), _COLUMNS.version == bindparam("expected"))
    .values(version=_COLUMNS.version + 1)
    .returning(_COLUMNS.version)
)
_STAGE: Final = text("""
INSERT INTO pending_group_offset (transactional_id, group_id, topic_id, partition, "offset", leader_epoch, metadata, commit_timestamp_ms)
SELECT :id, :group_id, topic_id, :partition, :offset, :leader_epoch, :metadata, :commit_timestamp_ms FROM topic
WHERE name = :topic AND topic_id = coalesce(CAST(:topic_id AS uuid), topic_id)
ON CONFLICT (transactional_id, group_id, topic_id, partition) DO UPDATE SET "offset" = excluded."offset",
  leader_epoch = excluded.leader_epoch, metadata = excluded.metadata, commit_timestamp_ms = excluded.commit_timestamp_ms
""").bindparams(*(bindparam(name, type_=ClientText) for name in ("id", "group_id", "metadata")))
_COUNT_PENDING: Final = select(func.count()).where(
    pending_group_offset.c.transactional_id == bindparam("id")
)
_COMMIT: Final = """
INSERT INTO group_offset (group_id, topic, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, topic_id)
SELECT group_id, name, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, topic_id
FROM pending JOIN topic USING (topic_id) WHERE :committed ORDER BY group_id, name COLLATE "C", partition
ON CONFLICT (group_id, topic, partition) DO UPDATE SET "offset" = excluded."offset",
  leader_epoch = excluded.leader_epoch, metadata = excluded.metadata, commit_timestamp_ms = excluded.commit_timestamp_ms,
  retention_ms = NULL, topic_id = excluded.topic_id
"""
# It returns the committed offsets of topics that were deleted during the transaction.
_RESOLVE: Final = text(f"""
WITH pending AS (DELETE FROM pending_group_offset WHERE transactional_id = :id RETURNING *), committed AS ({_COMMIT})
SELECT CAST(jsonb_agg(pending) AS text) FROM pending WHERE :committed AND NOT EXISTS (SELECT FROM topic WHERE topic_id = pending.topic_id)
""").bindparams(bindparam("id", type_=ClientText))
_LEFT: Final = "WITH pending AS (SELECT * FROM jsonb_populate_recordset(NULL::pending_group_offset, CAST(:left AS jsonb)))"
# The second statement covers a topic that has been restored meanwhile.
_RESOLVE_LEFT: Final = (
    text(f"""{_LEFT}
UPDATE deleted_topic d SET group_offsets = (
  SELECT jsonb_agg(saved) FROM (
    SELECT DISTINCT ON (saved -> 'group_id', saved -> 'partition') saved FROM (
      SELECT to_jsonb(p) - 'transactional_id' || jsonb_build_object('topic', d.name), 0 FROM pending p WHERE p.topic_id = d.topic_id
      UNION ALL SELECT jsonb_array_elements(d.group_offsets), 1) both_kinds (saved, age)
    ORDER BY saved -> 'group_id', saved -> 'partition', age) latest)
WHERE topic_id IN (SELECT topic_id FROM pending)
"""),
    text(f"{_LEFT} {_COMMIT}"),
)


class SqlTransactionLog:
    """Implements `TransactionLog`."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._updates = BatchedUpdate(
            database, transaction_log, "stored.version = given.version - 1", counter="version"
        )

    async def acquire(
        self, transactional_id: str, coordination: Coordination
    ) -> Transaction | None:
        statement = (
            update(transaction_log)
            .where(_is_row_of(transactional_id))
            .values(TAKEOVER)
            .returning(transaction_log)
        )

        async def work(connection: AsyncConnection) -> Transaction | None:
            row = (await connection.execute(statement)).one_or_none()
            await check_coordination(connection, coordination)
            return transaction_from_row(row) if row else None

        return await self._database.write(work)

    async def get(self, transactional_id: str) -> Transaction | None:
        rows = await self._database.rows(
            select(transaction_log).where(_is_row_of(transactional_id))
        )
        return transaction_from_row(rows[0]) if rows else None

    async def put(self, transaction: Transaction) -> Stored:
        expected, key = transaction.version, transaction.transactional_id
        resolves_offsets = transaction.has_offsets and transaction.phase in PREPARED

        async def work(connection: AsyncConnection) -> int | None:
            values = transaction_values(transaction)
            del values["version"], values["transactional_id"]
            values |= {"id": key, "expected": expected} if expected else {"transactional_id": key}
            version: int | None = await connection.scalar(_REPLACE if expected else _CREATE, values)
            if version is not None and resolves_offsets:
                # A separate statement sees the offsets whose row lock the update waited for.
                committed = transaction.phase is TransactionPhase.PREPARE_COMMIT
                if left := await connection.scalar(_RESOLVE, {"id": key, "committed": committed}):
                    for statement in _RESOLVE_LEFT:
                        await connection.execute(statement, {"left": left, "committed": True})
            return version

        if resolves_offsets or not expected:
            written = await self._database.write(work)
        else:
            row = transaction_values(transaction) | {"version": expected + 1}
            # The batch travels as JSON, so bytea needs its text form.
            row["last_ended"] = "\\x" + transaction.last_ended.hex()
            written = expected + 1 if await self._updates.replace(row) else None
        if written is None:
            raise ConcurrentUpdateError(
                f"transactional id {key!r} is no longer at version {expected}"
            )
        return Stored(written)

    async def scan(self, *, unfinished_only: bool) -> AsyncIterator[Sequence[Transaction]]:
        query = select(transaction_log).order_by(_COLUMNS.transactional_id).limit(_PAGE_SIZE)
        if unfinished_only:
            query = query.where(text(UNFINISHED_TRANSACTION))
        after = ""
        while rows := await self._database.rows(query.where(_COLUMNS.transactional_id > after)):
            yield [transaction_from_row(row) for row in rows]
            after = rows[-1].transactional_id

    async def expire(self, updated_before_ms: int) -> None:
        while (
            await self._database.execute(_EXPIRE, {"before_ms": updated_before_ms}) >= _EXPIRY_BATCH
        ):
            pass

    async def stage_offsets(
        self,
        transactional_id: str,
        producer: ProducerIdentity,
        group_id: str,
        offsets: Sequence[GroupOffset],
        coordination: Coordination,
    ) -> bool:
        ongoing = (
            select(_COLUMNS.producer)
            .where(
                _is_row_of(transactional_id),
                _COLUMNS.phase == TransactionPhase.ONGOING.value,
                _COLUMNS.has_offsets,
            )
            .with_for_update(read=True)
        )
        rows = [
            asdict(offset)
            | {"id": transactional_id, "group_id": group_id}
            | {"topic_id": to_uuid(offset.topic_id) if offset.topic_id else None}
            for offset in offsets
        ]

        async def work(connection: AsyncConnection) -> bool:
            if await connection.scalar(ongoing) != list(producer):
                return False
            if rows:
                await connection.execute(_STAGE, rows)
                pending = await connection.execute(_COUNT_PENDING, {"id": transactional_id})
                TRANSACTION_OFFSETS.check(pending.scalar_one())
            await check_coordination(connection, coordination)
            return True

        return await self._database.write(work)

    async def pending_offsets(self, group_id: str) -> set[tuple[str, int]]:
        pending = pending_group_offset.c
        query = select(topic.c.name, pending.partition).where(
            pending.group_id == group_id, pending.topic_id == topic.c.topic_id
        )
        return {(row.name, row.partition) for row in await self._database.rows(query)}


def _is_row_of(transactional_id: str) -> ColumnElement[bool]:
    """Selects an id's row without reading its old versions; see `engine.versioned_rows`."""
    rows = transaction_log.alias().c
    current = select(rows.version).where(rows.transactional_id == transactional_id)
    version = current.order_by(rows.version.desc()).limit(1).scalar_subquery()
    is_current = _COLUMNS.version.between(version, MAX_COUNTER)
    return (_COLUMNS.transactional_id == transactional_id) & is_current


def transaction_values(transaction: Transaction) -> dict[str, Any]:
    """Returns a transaction's column values."""
    values = {column.name: getattr(transaction, column.name) for column in _COLUMNS}
    values |= {name: list(values[name]) for name in _PRODUCERS}
    values["phase"] = transaction.phase.value
    values["partitions"] = [
        [str(partition.topic_id), partition.topic, partition.partition]
        for partition in transaction.partitions
    ]
    return values


def transaction_from_row(row: Row[Any]) -> Transaction:
    """Converts a row of `transaction_log`."""
    values = row._asdict()
    values |= {name: ProducerIdentity(*values[name]) for name in _PRODUCERS}
    values["phase"] = TransactionPhase(row.phase)
    values["partitions"] = frozenset(
        TopicIdPartition(KafkaUuid.parse(topic_id), name, index)
        for topic_id, name, index in row.partitions
    )
    return Transaction(**values)
