"""Stores the state of transaction coordinators, and the group offsets that transactions have pending.

Each transactional id has one row with a version, and a write succeeds only if it is based on the
stored version. Version 0 means that the id is not stored yet. A coordinator *takes over* an id by
raising its coordinator epoch and version. Concurrent writes of one kind share a database
transaction.
"""

import itertools
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final, NamedTuple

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
from sqlalchemy import BigInteger, bindparam, case, cast, func, select, text, true, update
from sqlalchemy.dialects.postgresql import ARRAY, insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.coordination.fencing import FencedBatches
from aquifer_metadata.adapters.postgres.coordination.pending_offsets import Staging, resolve, stage
from aquifer_metadata.adapters.postgres.engine.batched_update import BatchedUpdate
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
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


class TransactionRow(NamedTuple):
    """A row of `transaction_log`.

    Attributes:
        producer, previous_producer, marker_producer: Each is a producer's id and epoch.
        partitions: Each is a topic id, the topic's name and a number.
    """

    transactional_id: str
    producer: Sequence[int]
    previous_producer: Sequence[int]
    marker_producer: Sequence[int]
    phase: str
    partitions: Sequence[tuple[str, str, int]]
    cluster_version: int
    has_offsets: bool
    timed_out: bool
    timeout_ms: int
    started_ms: int
    updated_ms: int
    coordinator_epoch: int
    version: int
    last_ended: bytes
    decided_epoch: int


# Versions start at the clock, so that an id that expires and returns never repeats one.
_CREATE: Final = (
    insert(transaction_log)
    .values(version=cast(func.extract("epoch", func.now()) * 1_000_000, BigInteger))
    .on_conflict_do_nothing()
    .returning(_COLUMNS.transactional_id, _COLUMNS.version)
)
_IDS: Final = bindparam("ids", type_=ARRAY(ClientText))
# The trigger `insert_once` takes these locks row by row, which could deadlock two batches.
_LOCK_NEW: Final = text("""
SELECT pg_advisory_xact_lock(CAST(CAST(CAST('transaction_log' AS regclass) AS oid) AS int), bucket)
FROM (SELECT DISTINCT hashtext(id) & 255 AS bucket FROM unnest(:ids) id ORDER BY 1) buckets
""").bindparams(_IDS)
_NAMED: Final = func.unnest(_IDS).table_valued("id").render_derived()
_VERSIONS: Final = transaction_log.alias()
# It reads no old versions of a row; see `engine.versioned_rows`.
_LATEST: Final = (
    select(_VERSIONS)
    .where(_VERSIONS.c.transactional_id == _NAMED.c.id)
    .order_by(_VERSIONS.c.version.desc())
    .limit(1)
    .lateral()
)
_CURRENT: Final = select(_LATEST).select_from(_NAMED.join(_LATEST, true()))
_GET: Final = Query(TransactionRow, _CURRENT)
_FOUND: Final = _CURRENT.subquery().c
_TAKE_OVER: Final = Query(
    TransactionRow,
    update(transaction_log)
    .where(
        _COLUMNS.transactional_id == _FOUND.transactional_id,
        _COLUMNS.version.between(_FOUND.version, MAX_COUNTER),
    )
    .values(TAKEOVER)
    .returning(transaction_log),
)
_IS_NEXT: Final = "stored.version = given.version - 1"


class SqlTransactionLog:
    """Implements `TransactionLog`."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._updates = BatchedUpdate(database, transaction_log, _IS_NEXT, counter="version")
        self._takeovers = FencedBatches(database, _take_over)
        self._creations = FencedBatches(database, _create)
        self._decisions = FencedBatches(database, self._decide)
        self._stagings = FencedBatches(database, stage)

    async def acquire(
        self, transactional_id: str, coordination: Coordination
    ) -> Transaction | None:
        return await self._takeovers.write(transactional_id, coordination)

    async def get(self, transactional_id: str) -> Transaction | None:
        [state] = await self.get_all([transactional_id])
        return state

    async def get_all(self, transactional_ids: Sequence[str]) -> list[Transaction | None]:
        rows = await self._database.fetch(_GET, {"ids": list(set(transactional_ids))})
        states = {row.transactional_id: transaction_from_row(row) for row in rows}
        return list(map(states.get, transactional_ids))

    async def put(self, transaction: Transaction) -> Stored:
        """Stores a transaction if the stored state still has `transaction.version`, and returns the new version.

        Storing PREPARE_COMMIT or PREPARE_ABORT also commits or drops the transaction's pending
        offsets, atomically.

        Raises:
            ConcurrentUpdateError: The stored state has another version.
        """
        expected_version, transactional_id = transaction.version, transaction.transactional_id
        if not expected_version:
            new_version = await self._creations.write(transaction, None)
        else:
            if _resolves_offsets(transaction):
                is_replaced = await self._decisions.write(transaction, None)
            else:
                is_replaced = await self._updates.replace(_next_row(transaction))
            new_version = expected_version + 1 if is_replaced else None
        if new_version is None:
            raise ConcurrentUpdateError(
                f"transactional id {transactional_id!r} is no longer at version {expected_version}"
            )
        return Stored(new_version)

    async def scan(self, *, unfinished_only: bool) -> AsyncIterator[Sequence[Transaction]]:
        """Yields all transactions, or only the unfinished ones, in pages sorted by transactional id."""
        query = select(transaction_log).order_by(_COLUMNS.transactional_id).limit(_PAGE_SIZE)
        if unfinished_only:
            query = query.where(text(UNFINISHED_TRANSACTION))
        after = ""
        while rows := await self._database.fetch(
            Query(TransactionRow, query.where(_COLUMNS.transactional_id > after))
        ):
            yield [transaction_from_row(row) for row in rows]
            after = rows[-1].transactional_id

    async def expire(self, updated_before_ms: int) -> None:
        """Deletes, in batches, the ids without an unfinished transaction that were last updated before a time."""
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
        """Stores a transaction's pending offsets. Returns False if no ongoing transaction takes them."""
        staging = Staging(transactional_id, producer, group_id, offsets)
        return await self._stagings.write(staging, coordination, rows=len(offsets))

    async def pending_offsets(self, group_id: str) -> set[tuple[str, int]]:
        pending = pending_group_offset.c
        query = select(topic.c.name, pending.partition).where(
            pending.group_id == group_id, pending.topic_id == topic.c.topic_id
        )
        return {(row.name, row.partition) for row in await self._database.rows(query)}

    async def _decide(
        self, connection: AsyncConnection, decided: Sequence[Transaction]
    ) -> list[bool]:
        """Stores transactions' decisions to commit or abort, and resolves their pending offsets.

        Returns for each transaction whether it was stored. A transaction with an outdated version
        is not stored, and its offsets stay pending.
        """
        replaced = await self._updates.replace_in(connection, map(_next_row, decided))
        decisions = {
            each.transactional_id: each.phase is TransactionPhase.PREPARE_COMMIT
            for each in itertools.compress(decided, replaced)
        }
        # The update may have waited for a writer that was staging offsets. Only a separate statement
        # sees those offsets.
        await resolve(connection, decisions)
        return replaced


async def _take_over(
    connection: AsyncConnection, ids: Sequence[str]
) -> list[Transaction | ConcurrentUpdateError | None]:
    """Takes over transactional ids, and returns the new state of each, or None if it is not stored.

    If an id occurs twice in the batch, the earlier request gets an error, because two coordinators
    must never have the same epoch.
    """
    last_index_of = {transactional_id: index for index, transactional_id in enumerate(ids)}
    rows = await _TAKE_OVER.rows(connection, {"ids": sorted(last_index_of)})
    states = {row.transactional_id: transaction_from_row(row) for row in rows}
    return [
        states.get(transactional_id)
        if last_index_of[transactional_id] == index
        else ConcurrentUpdateError(f"transactional id {transactional_id!r} was taken over again")
        for index, transactional_id in enumerate(ids)
    ]


async def _create(connection: AsyncConnection, new: Sequence[Transaction]) -> list[int | None]:
    """Inserts new transactional ids, and returns the first version of each, or None if it exists.

    If an id occurs twice in the batch, only its first occurrence succeeds. The database chooses
    the versions.
    """
    rows: dict[str, dict[str, Any]] = {}
    for transaction in new:
        values = rows.setdefault(transaction.transactional_id, transaction_values(transaction))
        values.pop("version", None)
    # The inserts need these locks. Taking them first, in order, keeps batches from deadlocking.
    await connection.execute(_LOCK_NEW, {"ids": list(rows)})
    created = await connection.execute(_CREATE, list(rows.values()))
    versions: dict[str, int] = dict(created.all())
    # Because of `pop`, a second occurrence of an id gets None.
    return [versions.pop(transaction.transactional_id, None) for transaction in new]


def _resolves_offsets(transaction: Transaction) -> bool:
    return transaction.has_offsets and transaction.phase in PREPARED


def _next_row(transaction: Transaction) -> dict[str, Any]:
    """Returns the row that replaces a transaction's. It travels as JSON, so bytea needs its text form."""
    changed = {
        "version": transaction.version + 1,
        "last_ended": "\\x" + transaction.last_ended.hex(),
    }
    return transaction_values(transaction) | changed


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


def transaction_from_row(row: TransactionRow) -> Transaction:
    """Converts a row of `transaction_log`."""
    values = row._asdict()
    values |= {name: ProducerIdentity(*values[name]) for name in _PRODUCERS}
    values["phase"] = TransactionPhase(row.phase)
    values["partitions"] = frozenset(
        TopicIdPartition(KafkaUuid.parse(topic_id), name, index)
        for topic_id, name, index in row.partitions
    )
    return Transaction(**values)
