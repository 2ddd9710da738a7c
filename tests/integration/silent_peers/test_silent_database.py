"""Either end of a connection to PostgreSQL vanishes. The timeouts of statements are too long to be what helps."""

import asyncio
from contextlib import AsyncExitStack

import psycopg
import pytest
from aquifer_metadata.adapters.postgres.engine import primary
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_rpc.process.silent_peers import FailedAddresses
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from sqlalchemy import text

HOUR_MS = 3_600_000
LOCK = text("SELECT pg_advisory_xact_lock(7001)")
SESSIONS = text("SELECT pid, wait_event FROM pg_stat_activity WHERE application_name = 'far'")


def patient(dsn, *proxies, **parameters):
    if proxies:
        parameters["host"] = ",".join("127.0.0.1" for _ in proxies)
        parameters["port"] = ",".join(str(proxy.port) for proxy in proxies)
    dsn = make_conninfo(dsn, **parameters)
    return Database(DatabaseOptions(dsn=dsn, statement_timeout_ms=HOUR_MS, lock_timeout_ms=HOUR_MS))


@pytest.fixture
async def proxies(postgres_dsn, monkeypatch):
    monkeypatch.setattr(primary, "_FAILED", FailedAddresses(3600))
    server = conninfo_to_dict(postgres_dsn)
    target = int(server.get("port", 5432)), server["host"]
    async with TcpProxy(*target) as first, TcpProxy(*target) as second:
        yield first, second


async def test_a_vanished_replica_loses_its_lock_its_queue_and_its_listener(postgres_dsn, proxies):
    async def hold(connection):
        await connection.execute(LOCK)
        await asyncio.Event().wait()

    async def all_are_queued():
        return [row.wait_event for row in await healthy.rows(SESSIONS)].count("advisory") == 4

    async def all_have_ended():
        return not await healthy.rows(SESSIONS)

    async with (
        patient(postgres_dsn) as healthy,
        patient(postgres_dsn, proxies[0], application_name="far") as far,
        ChangeSignal(far) as signal,
    ):
        await far.ping()
        holders = [asyncio.create_task(far.write(hold)) for _ in range(5)]
        try:
            await eventually(all_are_queued)
            await eventually(lambda: signal.is_listening)
            await proxies[0].vanish()
            await asyncio.wait_for(healthy.execute(LOCK), 60)
            await eventually(all_have_ended)
            await eventually(lambda: not signal.is_listening)
        finally:
            for holder in holders:
                holder.cancel()
            await asyncio.gather(*holders, return_exceptions=True)


@pytest.mark.wide
async def test_a_slow_replica_and_a_slow_server_keep_their_transaction(postgres_dsn):
    attempts = []

    async def work(connection):
        attempts.append(connection)
        await connection.execute(text("SELECT pg_sleep(5)"))
        await asyncio.sleep(5)

    async with patient(postgres_dsn) as database:
        await database.write(work)
    assert len(attempts) == 1


@pytest.mark.parametrize("fault", ["forget", pytest.param("vanish", marks=pytest.mark.wide)])
async def test_a_statement_outlasts_a_pool_full_of_dead_connections(postgres_dsn, proxies, fault):
    async with patient(postgres_dsn, *proxies) as database:
        async with AsyncExitStack() as stack:
            for _ in range(database.options.pool_size):
                await stack.enter_async_context(database.engine.connect())
        await getattr(proxies[0], fault)()
        assert await asyncio.wait_for(database.scalar(text("SELECT 7")), 60) == 7


async def test_a_silent_host_is_tried_last_even_if_the_caller_gave_up_first(postgres_dsn, proxies):
    silent, _ = proxies
    silent.pause()
    async with patient(postgres_dsn, *proxies, connect_timeout=60) as database:
        impatient = asyncio.create_task(database.ping())
        await eventually(lambda: silent.accepted)
        impatient.cancel()
        await asyncio.wait([impatient])
        async with ChangeSignal(database) as signal:
            await asyncio.gather(*(database.ping() for _ in range(3)))
            await eventually(lambda: signal.is_listening)
    assert silent.accepted == 1


async def test_cancelled_work_is_not_repeated_when_its_rollback_fails(postgres_dsn, proxies):
    attempts = []

    async def work(connection):
        attempts.append(await connection.execute(LOCK))
        if len(attempts) == 1:
            await asyncio.Event().wait()

    async with patient(postgres_dsn, proxies[0]) as database:
        writing = asyncio.create_task(database.write(work))
        await eventually(lambda: attempts)
        await proxies[0].cut()
        writing.cancel()
        await asyncio.wait([writing])
        assert writing.cancelled()
        assert database.engine.pool.checkedout() == 0


async def test_read_only_hosts_are_passed_over(postgres_dsn, proxies):
    read_only = "-c default_transaction_read_only=on"
    async with patient(postgres_dsn, *proxies, options=read_only) as database:
        with pytest.raises(psycopg.OperationalError, match="read-only"):
            await database.connector.connect()
    assert [proxy.accepted for proxy in proxies] == [1, 1]


@pytest.mark.parametrize(
    ("options", "limit_ms"), [("", "4000"), ("-c tcp_user_timeout=9000", "9000")]
)
async def test_the_dsn_may_raise_the_limit_of_the_server(postgres_dsn, options, limit_ms):
    async with patient(postgres_dsn, options=options) as database:
        assert await database.scalar(text("SHOW tcp_user_timeout")) == limit_ms
