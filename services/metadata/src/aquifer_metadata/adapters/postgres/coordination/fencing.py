"""Fences the writes of group and transaction coordinators, one at a time or in batches.

A `Coordination` names the broker epoch and cluster version under which a broker coordinates; a
write without one is not fenced. A write is refused if that broker has lost its lease, or if any
broker has registered since that version (see `check_coordinator`).

A write checks its coordinator last, while it holds its row locks. Either a successor wrote first,
and its registration is visible, or the successor waits and writes afterwards.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.topology import Coordination
from aquifer_core.errors import AquiferError, InvalidRequestError
from aquifer_core.runtime.gathered import RequestBatcher
from sqlalchemy.exc import DataError
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.domain.coordination import check_coordinator

_REGISTRATIONS: Final = DriverStatement("""
SELECT array_agg(ARRAY[broker_id, broker_epoch]) FILTER (WHERE alive) AS live_epochs,
  greatest(max(broker_epoch), (SELECT removed_broker_epoch FROM cluster), 0) AS newest_epoch FROM broker
""")
_MAX_TRANSACTIONS: Final = 3
"""For each kind of write. One that waits for a row lock leaves the others to go on."""
_MAX_WRITES: Final = 1_000
_MAX_SHARED_ROWS: Final = 1_000

type Store[W, R] = Callable[[AsyncConnection, Sequence[W]], Awaitable[Sequence[R | AquiferError]]]


async def check_coordination(
    connection: AsyncConnection, coordination: Coordination | None
) -> None:
    """Fences one write. Call it last, with the rows locked."""
    for error in (await _fenced(connection, [coordination])).values():
        raise error


async def _fenced(
    connection: AsyncConnection, coordinations: Collection[Coordination | None]
) -> dict[Coordination | None, AquiferError]:
    """Returns the error for each of the coordinations that may have been replaced."""
    if not (named := set(filter(None, coordinations))):
        return {}
    [(pairs, newest_epoch)] = await _REGISTRATIONS.rows(connection, {})
    live_epochs = dict(pairs or ())
    errors: dict[Coordination | None, AquiferError] = {}
    for coordination in named:
        try:
            check_coordinator(coordination, live_epochs.get(coordination.broker_id), newest_epoch)
        except AquiferError as error:
            errors[coordination] = error
    return errors


class _RefusedError(AquiferError):
    """Rolls a batch back. `errors` are by the position of the write."""

    def __init__(self, errors: Mapping[int, AquiferError]) -> None:
        super().__init__("some writes of a batch were refused")
        self.errors = errors


class FencedBatches[W, R]:
    """Lets concurrent writes of one kind share a transaction.

    A refused write changes nothing, and the others are stored without it.
    """

    def __init__(self, database: Database, store: Store[W, R]) -> None:
        """`store` applies a batch of writes, and returns a result or an error for each.

        The outcome must be the same as if the writes ran one after another. `store` must lock rows
        in a fixed order, so that concurrent batches cannot deadlock.
        """
        self._database = database
        self._store = store
        slots = asyncio.Semaphore(_MAX_TRANSACTIONS)
        self._batcher: RequestBatcher[tuple[W, Coordination | None], R | AquiferError] = (
            RequestBatcher(
                self._commit,
                slot=lambda: slots,
                most_together=_MAX_WRITES,
                # A single write can cause these errors, so the batch is split to find that write.
                is_of_one=lambda error: isinstance(error, InvalidRequestError | DataError),
            )
        )

    async def write(self, write: W, coordination: Coordination | None, *, rows: int = 1) -> R:
        """Returns the result of a write once it is committed, or raises the error that refused it.

        `rows` is the number of rows that it changes. A write with many rows gets a transaction of
        its own, so that it delays no other.
        """
        if rows > _MAX_SHARED_ROWS:
            [result] = await self._commit([(write, coordination)])
        else:
            result = await self._batcher.answer((write, coordination))
        if isinstance(result, AquiferError):
            raise result
        return result

    async def _commit(
        self, batch: Sequence[tuple[W, Coordination | None]]
    ) -> list[R | AquiferError]:
        """Commits a batch, and returns a result or an error for each write.

        If some writes are refused, the transaction is rolled back and tried again without them.
        """
        results: dict[int, R | AquiferError] = {}
        while len(results) < len(batch):
            remaining = {index: item for index, item in enumerate(batch) if index not in results}
            try:
                results |= await self._database.write(partial(self._attempt, remaining))
            except _RefusedError as refused:
                results |= refused.errors
        return [results[index] for index in range(len(batch))]

    async def _attempt(
        self, batch: Mapping[int, tuple[W, Coordination | None]], connection: AsyncConnection
    ) -> dict[int, R | AquiferError]:
        """Makes the writes, and returns their results by position in the batch.

        Raises:
            _RefusedError: Some writes are fenced or have failed, so the transaction must roll back.
        """
        writes, coordinations = zip(*batch.values(), strict=True)
        results = dict(zip(batch, await self._store(connection, writes), strict=True))
        fenced = await _fenced(connection, coordinations)
        errors = {
            index: fenced[coordination]
            for index, (_, coordination) in batch.items()
            if coordination in fenced
        }
        # A write's own error counts only if no write is fenced. Otherwise a fenced write may have
        # caused that error, and the next attempt will tell.
        if not errors:
            errors = {
                index: result
                for index, result in results.items()
                if isinstance(result, AquiferError)
            }
        if errors:
            raise _RefusedError(errors)
        return results
