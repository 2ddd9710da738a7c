"""Connections that respond but are unusable are removed from the pool."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Any

import builders
import psycopg
import pytest
from aquifer_core.runtime.clock import SystemClock
from aquifer_metadata.adapters.postgres.engine import kept_connections
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from contract.remote_log_metadata.steps import brought_to, found
from fixtures.polling import eventually
from sqlalchemy import event, text
from sqlalchemy.ext.asyncio import AsyncConnection

LEAST_WAITS = 2
"""Suspension points per use of a connection: the response and the release."""


@pytest.fixture
async def one_connection(metadata_dsn: str) -> AsyncIterator[Database]:
    """A pool with a single connection, so that every caller reuses it."""
    async with Database(DatabaseOptions(dsn=metadata_dsn, pool_size=1)) as database:
        yield database


def manager(database: Database) -> PostgresRemoteLogMetadataManager:
    return PostgresRemoteLogMetadataManager(
        database, ChangeSignal(database), clock=SystemClock(), trace_id=lambda: ""
    )


async def test_session_on_demoted_primary_is_discarded(
    one_connection: Database,
) -> None:
    """Otherwise writers would keep failing on the old server after the address has moved."""
    async with one_connection.engine.connect() as connection:
        await connection.execute(text("SET default_transaction_read_only = on"))
    partition = builders.topic_id_partition()
    segment = await brought_to(manager(one_connection), builders.remote_segment(partition, 0, 9))
    assert await found(manager(one_connection), partition, 0, 5) == segment.segment_id


async def select_one(connection: AsyncConnection) -> int:
    return await connection.scalar(text("SELECT 1"))


async def in_a_pipeline(connection: AsyncConnection) -> int:
    """The driver sends a statement with several sets of parameters in pipeline mode."""
    await connection.execute(text("SELECT CAST(:n AS int)"), [{"n": 1}, {"n": 2}])
    return 1


@pytest.mark.parametrize("work", [select_one, in_a_pipeline])
@pytest.mark.parametrize("kind", ["read", "snapshot", "write"])
async def test_cancellation_at_any_point_leaves_connection_usable(
    one_connection: Database,
    kind: str,
    work: Callable[[AsyncConnection], Any],
    no_collection: None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Else it is lost to the pool, later callers read no rows, or what they write is never committed."""
    # As when the event loop is busy: the driver lets others run wherever it could.
    monkeypatch.setattr("psycopg.waiting.MAX_BUSY_TIME", 0.0)
    use = getattr(one_connection, kind)
    pool = one_connection.engine.pool
    for wait in count():
        used = CutOff(use(work), wait)
        task = asyncio.create_task(used.run())
        await asyncio.wait([task])
        await eventually(lambda: pool.checkedout() == 0)  # type: ignore[attr-defined]
        assert await one_connection.read(select_one) == 1
        assert await one_connection.read(is_committing_alone)
        if not task.cancelled():
            break
    assert wait >= LEAST_WAITS
    assert task.result() == 1


def opened_by(database):
    """Returns a list to which every connection of the driver is added."""
    opened = []

    def note(adapted, _entry):
        opened.append(adapted.driver_connection)

    event.listen(database.engine.sync_engine, "connect", note, insert=True)
    return opened


async def test_cancelled_first_use_leaves_no_connection_open(metadata_dsn, monkeypatch):
    monkeypatch.setattr("psycopg.waiting.MAX_BUSY_TIME", 0.0)
    for wait in count():
        async with Database(DatabaseOptions(dsn=metadata_dsn)) as database:
            opened = opened_by(database)
            task = asyncio.create_task(CutOff(database.read(select_one), wait).run())
            await asyncio.wait([task])
        assert all(connection.closed for connection in opened), wait
        if not task.cancelled():
            break
    assert opened


async def test_work_that_outlives_the_database_leaves_no_connection_open(metadata_dsn):
    began, may_end = asyncio.Event(), asyncio.Event()

    async def slow(connection):
        began.set()
        await may_end.wait()
        return await select_one(connection)

    async with Database(DatabaseOptions(dsn=metadata_dsn)) as database:
        opened = opened_by(database)
        task = asyncio.create_task(database.read(slow))
        await began.wait()
    may_end.set()
    assert (await task, await database.read(select_one)) == (1, 1)
    assert [connection.closed for connection in opened] == [True, True]


@dataclass(frozen=True, slots=True)
class CutOff:
    """Cancels a coroutine at its n-th suspension, counted from 0, unless it finishes first."""

    coroutine: Coroutine[Any, Any, Any]
    wait: int

    async def run(self) -> Any:
        return await self

    def __await__(self) -> Generator[Any, Any, Any]:
        go_on: Callable[[], Any] = partial(self.coroutine.send, None)
        for number in count():
            try:
                awaited = go_on()
            except StopIteration as ended:
                return ended.value
            if number == self.wait:
                task = asyncio.current_task()
                assert task is not None
                task.cancel()
            try:
                yield awaited
            except BaseException as error:
                go_on = partial(self.coroutine.throw, error)
            else:
                go_on = partial(self.coroutine.send, None)
        return None


async def is_committing_alone(connection: AsyncConnection) -> bool:
    pooled = connection.sync_connection
    assert pooled is not None
    driver = pooled.connection.driver_connection
    assert driver is not None
    return bool(driver.autocommit)


async def test_a_kept_connection_that_has_broken_is_replaced(metadata_dsn, monkeypatch):
    monkeypatch.setattr(kept_connections, "_KEPT_S", 3600)
    statement, checkouts = DriverStatement("SELECT pg_backend_pid()"), []
    options = DatabaseOptions(dsn=metadata_dsn, pool_size=4, reserved_connections=1)
    async with Database(options) as database:

        async def backend():
            [(pid,)] = await database.read(lambda connection: statement.rows(connection, {}))
            return pid

        await backend()
        event.listen(database.engine.sync_engine, "checkout", lambda *_: checkouts.append(1))
        (pid,) = {await backend() for _ in range(5)}
        assert len(checkouts) <= 1
        async with await psycopg.AsyncConnection.connect(metadata_dsn) as other:
            await other.execute("SELECT pg_terminate_backend(%s, 10000)", [pid])
        pids = await asyncio.gather(*(backend() for _ in range(20)))
        assert pid not in pids
