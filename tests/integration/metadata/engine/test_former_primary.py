"""No read comes from a server that is no longer the primary, although one address leads to either."""

import asyncio
from contextlib import AsyncExitStack, ExitStack

import pytest
from aquifer_core.errors import InvalidConfigurationError, RemoteStorageUnavailableError
from aquifer_core.runtime.clock import SystemClock
from aquifer_metadata.adapters.postgres.cluster.change_log import initialize_cluster
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.recovery.positions import SqlPositionStore
from aquifer_metadata.adapters.postgres.schema import migrate
from aquifer_metadata.domain.rollback import RollbackDetector
from fixtures.metadata.pgbouncer import pgbouncer
from fixtures.metadata.standbys import port_of, set_system, sql
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from psycopg.conninfo import make_conninfo
from sqlalchemy import text

pytestmark = pytest.mark.wide

READ = text("SELECT value FROM committed")


@pytest.fixture
async def lagging(replicated):
    """The DSN of a standby that has the value 1 and replays no more, while the primary has 2."""
    await sql(replicated.primary.dsn, "CREATE TABLE committed AS SELECT 1 AS value")
    standby = await replicated.standby("lagging")
    await sql(standby.dsn, "SELECT pg_wal_replay_pause()")
    paused = "SELECT 1 WHERE pg_get_wal_replay_pause_state() = 'paused'"
    await eventually(lambda: sql(standby.dsn, paused))
    await sql(replicated.primary.dsn, "UPDATE committed SET value = 2")
    assert await sql(standby.dsn, READ.text) == [(1,)]
    return standby.dsn


@pytest.fixture
async def name(replicated):
    """The one address of the database. As with DNS, a change leaves open connections alone."""
    async with TcpProxy(port_of(replicated.primary.dsn)) as proxy:
        yield proxy


def database_at(dsn, **parameters):
    return Database(DatabaseOptions(dsn=make_conninfo(dsn, **parameters), reserved_connections=1))


async def fill_pool(database, count):
    async with AsyncExitStack() as stack:
        for _ in range(count):
            await stack.enter_async_context(database.engine.connect())


async def test_a_name_that_leads_to_a_standby_serves_no_read(lagging, name, replicated):
    async with database_at(lagging, port=name.port) as database:
        assert await database.scalar(READ) == 2
        name.route_to(port_of(lagging))
        reads = (database.scalar(READ) for _ in range(30))
        answers = await asyncio.gather(*reads, return_exceptions=True)
        assert {
            each for each in answers if not isinstance(each, RemoteStorageUnavailableError)
        } == {2}

        await name.cut()
        with pytest.raises(RemoteStorageUnavailableError, match="standby or read-only"):
            await database.scalar(READ)
        name.route_to(port_of(replicated.primary.dsn))
        assert await database.scalar(READ) == 2


async def test_a_poolers_server_changes_under_an_open_connection(
    lagging, name, replicated, tmp_path
):
    with ExitStack() as stack:
        # Its start waits for the proxy, which runs in this event loop.
        pooler = pgbouncer(make_conninfo(lagging, port=name.port), tmp_path / "pooler")
        redirect = await asyncio.to_thread(stack.enter_context, pooler)
        async with database_at(redirect(lagging)) as database:
            assert await database.scalar(READ) == 2
            await name.turn_to(port_of(lagging))
            await eventually(lambda: sql(redirect(lagging), "SELECT 1 WHERE pg_is_in_recovery()"))
            assert database.engine.pool.checkedin() == 1
            with pytest.raises(RemoteStorageUnavailableError, match="standby or read-only"):
                await database.scalar(READ)
            await name.turn_to(port_of(replicated.primary.dsn))
            assert await eventually(lambda: database.scalar(READ)) == 2


async def test_the_newest_connection_ends_those_to_another_writable_server(lagging, name):
    began, may_end = asyncio.Event(), asyncio.Event()

    async def slow_read(connection):
        value = await connection.scalar(READ)
        began.set()
        await may_end.wait()
        return value

    async with database_at(lagging, port=name.port) as database:
        await fill_pool(database, 4)
        under_way = asyncio.create_task(database.read(slow_read))
        await began.wait()
        await sql(lagging, "SELECT pg_promote()", "UPDATE committed SET value = 3")
        name.route_to(port_of(lagging))
        await fill_pool(database, 4)
        may_end.set()
        assert await under_way == 3
        assert set(await asyncio.gather(*(database.scalar(READ) for _ in range(30)))) == {3}


async def test_a_primary_that_is_made_read_only_is_left_before_any_write(lagging, name, replicated):
    async with database_at(lagging, port=name.port) as database:
        await fill_pool(database, 2)
        await set_system(replicated.primary.dsn, "default_transaction_read_only", "on")
        await sql(lagging, "SELECT pg_promote()", "UPDATE committed SET value = 3")
        name.route_to(port_of(lagging))
        assert await database.scalar(READ) == 3


async def test_a_pooler_that_has_announced_a_standby_is_used_after_the_promotion(lagging, tmp_path):
    with pgbouncer(lagging, tmp_path / "pooler") as redirect:
        async with database_at(redirect(lagging), target_session_attrs="read-write") as database:
            with pytest.raises(RemoteStorageUnavailableError, match="standby or read-only"):
                await database.scalar(READ)
            await sql(lagging, "SELECT pg_promote()", "UPDATE committed SET value = 3")
            assert await database.scalar(READ) == 3


@pytest.mark.parametrize(
    ("is_pooled", "is_noticed_first"), [(False, True), (True, True), (True, False)]
)
async def test_a_change_is_not_acknowledged_if_its_position_goes_to_another_server(
    name, replicated, tmp_path, is_pooled, is_noticed_first
):
    """The new primary has every earlier position, and lacks only the change itself."""
    await migrate(DatabaseOptions(dsn=replicated.primary.dsn))
    dsn = make_conninfo(replicated.primary.dsn, port=name.port)
    async with AsyncExitStack() as stack:
        if is_pooled:
            pooler = pgbouncer(dsn, tmp_path / "pooler")
            dsn = (await asyncio.to_thread(stack.enter_context, pooler))(dsn)
        database = await stack.enter_async_context(database_at(dsn))
        await initialize_cluster(database)
        detector = RollbackDetector(SqlPositionStore(database.reserved), SystemClock())
        await detector.cover_change(detector.mark)
        successor = await replicated.standby("successor")
        await sql(successor.dsn, "SELECT pg_promote()")

        before_change = detector.mark
        await database.execute(text("CREATE TABLE lost ()"))
        await name.turn_to(port_of(successor.dsn))
        await eventually(lambda: sql(dsn, "SELECT 1 WHERE to_regclass('lost') IS NULL"))
        after_change = detector.mark
        if is_noticed_first:
            await database.ping()

        with pytest.raises(RemoteStorageUnavailableError, match="replaced during the request"):
            await detector.cover_change(before_change)
        await detector.cover_change(after_change)


def test_a_dsn_that_asks_for_a_standby_is_refused():
    with pytest.raises(InvalidConfigurationError, match="uses only the primary"):
        database_at("host=127.0.0.1", target_session_attrs="prefer-standby")
