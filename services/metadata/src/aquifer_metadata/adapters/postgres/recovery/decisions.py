"""Keeps the outcome of a transaction until its markers would survive the loss of the database.

A *decision* is a transaction's outcome, together with a coordinator epoch that no earlier marker of
its producer has. A transaction is *prepared* while its outcome is settled but its markers may be
missing.

A commit publishes its group offsets before any marker exists. A cluster manifest with those offsets
must therefore wait for the markers, or carry the decision. A transaction coordinator that waits for
the manifest chooses the decision's epoch beforehand. A restore stores each decision as a complete
transaction under a made-up transactional id, which expires like any other.
"""

import asyncio
from collections.abc import Container, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.transactions import (
    COMPLETED,
    Decision,
    ProducerIdentity,
    Transaction,
    TransactionPhase,
)
from pydantic import BaseModel
from sqlalchemy import Executable, Text, any_, delete, exists, func, literal, select, text, update
from sqlalchemy.dialects.postgresql import ARRAY, insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.coordination.transaction_log import (
    IS_PREPARED,
    TAKEOVER,
    TransactionRow,
    transaction_from_row,
    transaction_values,
)
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.tables import transaction_log

_COLUMNS: Final = transaction_log.c
_ID_PREFIX: Final = "aquifer-recovered-"
_IS_RECOVERED: Final = _COLUMNS.phase.in_([phase.value for phase in COMPLETED.values()]) & (
    text("partitions <> '[]'")
)
_NAME: Final = func.concat(_COLUMNS.marker_producer, _COLUMNS.started_ms)
_POLLS, _POLL_S = 10, 0.1
_UNMIRRORED_HEADS: Final = text("""
SELECT shard, head_sequence
FROM journal_shard
WHERE head_sequence > checkpoint_sequence AND EXISTS (SELECT FROM transaction_log)
""")


class StoredDecision(BaseModel):
    """A `Decision` in the manifest, with its partitions as topic id, name and number, and `last_ended` in hex."""

    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    committed: bool
    partitions: list[tuple[str, str, int]]
    last_ended: str

    @property
    def decision(self) -> Decision:
        """The decision without its partitions."""
        return Decision(**self.model_dump(exclude={"partitions", "last_ended"}))


class Prepared(NamedTuple):
    """The transactions that are decided, and may still lack markers.

    Attributes:
        decisions: The transactions that have a coordinator epoch of their own.
        others: A key for each of the remaining transactions, which `await_markers` takes.
    """

    decisions: list[StoredDecision]
    others: list[str]


async def prepared_transactions(connection: AsyncConnection) -> Prepared:
    """Returns the prepared transactions, in two lists.

    A transaction whose coordinator has chosen the epoch for a decision (`decided_epoch`) is
    returned as that decision. Any other transaction is returned as a key for `await_markers`.
    """
    query = select(transaction_log).where(IS_PREPARED, _COLUMNS.decided_epoch > 0)
    others = select(_NAME).where(IS_PREPARED, _COLUMNS.decided_epoch == 0)
    return Prepared(
        await _decisions(query.order_by(_COLUMNS.transactional_id), connection),
        list(await connection.scalars(others)),
    )


async def has_unmarked_offsets(connection: AsyncConnection) -> bool:
    """Whether group offsets stem from a commit that may lack markers."""
    is_commit = _COLUMNS.phase == TransactionPhase.PREPARE_COMMIT.value
    return bool(await connection.scalar(select(exists().where(is_commit, _COLUMNS.has_offsets))))


async def recovered_decisions(connection: AsyncConnection) -> list[StoredDecision]:
    """Returns the decisions that an earlier rebuild has restored."""
    query = select(transaction_log).where(_IS_RECOVERED).order_by(_COLUMNS.transactional_id)
    return await _decisions(query, connection)


async def await_markers(database: Database, keys: Sequence[str]) -> list[StoredDecision]:
    """Waits up to a second for the prepared transactions with these keys to complete.

    Returns the decisions of the transactions that do not complete. Their coordinator epoch is
    raised first, which fences their coordinator and gives each decision an epoch of its own.
    """
    is_awaited = IS_PREPARED & (any_(literal(list(keys), ARRAY(Text))) == _NAME)
    fence = update(transaction_log).where(is_awaited).values(TAKEOVER).returning(transaction_log)

    async def is_any_left(connection: AsyncConnection) -> bool:
        return bool(await connection.scalar(select(exists().where(is_awaited))))

    for _ in range(_POLLS):
        if not keys or not await database.read(is_any_left):
            return []
        await asyncio.sleep(_POLL_S)
    return await database.write(partial(_decisions, fence))


async def marker_rounds(database: Database) -> dict[int, int]:
    """Returns, by shard, the round up to which the markers of complete transactions are written.

    A shard whose rounds are all mirrored may be left out.
    """
    return {row.shard: row.head_sequence for row in await database.rows(_UNMIRRORED_HEADS)}


async def replace_transactions(
    connection: AsyncConnection, decisions: Iterable[StoredDecision], journaled: Container[str]
) -> None:
    """Replaces all stored transactions with one complete transaction for each decision.

    Each new transaction has a made-up transactional id, and lists the partitions whose leaders must
    apply the decision. The old transactional ids are discarded, because their outdated state could
    end a later transaction.

    `journaled` has the ids of the coordinated topics. Their partitions are not listed, because the
    rebuild writes their markers itself. A decision with no other partitions is not stored.
    """
    await connection.execute(delete(transaction_log))
    now_s = await connection.scalar(select(func.extract("epoch", func.now())))
    rows = {}
    for decision in decisions:
        producer = ProducerIdentity(decision.producer_id, decision.producer_epoch)
        state = Transaction(
            transactional_id=f"{_ID_PREFIX}{decision.producer_id}-{decision.coordinator_epoch}",
            producer=producer,
            previous_producer=producer,
            marker_producer=producer,
            timeout_ms=0,
            phase=TransactionPhase.COMPLETE_COMMIT
            if decision.committed
            else TransactionPhase.COMPLETE_ABORT,
            updated_ms=int(now_s or 0) * 1000,
            coordinator_epoch=decision.coordinator_epoch,
            version=1,
            last_ended=bytes.fromhex(decision.last_ended),
        )
        # Each partition is (topic id, topic name, partition number).
        if for_leaders := [
            partition for partition in decision.partitions if partition[0] not in journaled
        ]:
            rows[state.transactional_id] = transaction_values(state) | {"partitions": for_leaders}
    if rows:
        await connection.execute(insert(transaction_log), list(rows.values()))


async def _decisions(statement: Executable, connection: AsyncConnection) -> list[StoredDecision]:
    """Runs a statement that returns rows of `transaction_log`, and converts them."""
    return list(map(_stored, await Query(TransactionRow, statement).rows(connection)))


def _stored(row: TransactionRow) -> StoredDecision:
    """Converts the row of a prepared or complete transaction to its decision in the manifest."""
    state = transaction_from_row(row)
    return StoredDecision(
        producer_id=state.marker_producer.producer_id,
        producer_epoch=state.batch_epoch,
        coordinator_epoch=state.decided_epoch or state.coordinator_epoch,
        # `COMPLETED` maps a prepared phase to its complete one, so a prepared commit counts too.
        committed=COMPLETED.get(state.phase, state.phase) is TransactionPhase.COMPLETE_COMMIT,
        partitions=sorted(row.partitions),
        last_ended=state.last_ended.hex(),
    )
