"""Commits count as protected only while a synchronous standby is known to have them."""

import asyncio
from contextlib import asynccontextmanager

import psycopg
import pytest
from aquifer_admin.commands.status import status
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_metadata.adapters.postgres.cluster.change_log import initialize_cluster
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.engine.durability import Durability
from aquifer_metadata.adapters.postgres.schema import migrate
from aquifer_metadata.app import running_server
from aquifer_metadata.domain.durability import Basis
from aquifer_metadata.settings import DatabaseSettings, MetadataSettings
from fixtures.metadata.pgbouncer import pgbouncer
from fixtures.metadata.standbys import port_of, set_system, sql
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from psycopg.conninfo import make_conninfo

pytestmark = pytest.mark.wide

NAMES = "synchronous_standby_names"


@pytest.fixture
async def plain_dsn(replicated):
    own = replicated.primary.dsn
    await sql(
        own, "CREATE ROLE plain LOGIN PASSWORD 'plain'", "ALTER DATABASE aquifer OWNER TO plain"
    )
    dsn = make_conninfo(own, user="plain", password="plain")
    await migrate(DatabaseOptions(dsn=dsn))
    async with Database(DatabaseOptions(dsn=dsn)) as database:
        await initialize_cluster(database)
    await replicated.standby("db2")
    return dsn


@asynccontextmanager
async def durability_of(dsn, *, is_stated=False):
    async with Database(DatabaseOptions(dsn=dsn, attempts=1)) as database:
        yield Durability(database, is_stated=is_stated)


async def until_protected(durability):
    async def is_protected():
        await durability.poll()
        return await durability.protects_commits()

    await eventually(is_protected)
    assert durability.basis is Basis.STANDBY


@pytest.mark.parametrize("pooled", [False, True])
async def test_a_setting_that_was_cleared_meanwhile_is_noticed(
    replicated, plain_dsn, tmp_path, pooled
):
    own = replicated.primary.dsn
    with pgbouncer(plain_dsn, tmp_path / "pooler") as redirect:
        async with durability_of(redirect(plain_dsn) if pooled else plain_dsn) as durability:
            await durability.poll()
            assert not await durability.protects_commits()
            await set_system(own, NAMES, "db2")
            await until_protected(durability)
            assert all(await asyncio.gather(*(durability.protects_commits() for _ in range(50))))

            await set_system(own, NAMES, "")
            await set_system(own, NAMES, "db2")
            assert not await durability.protects_commits()
            assert durability.basis is Basis.NEITHER
            await until_protected(durability)

            await set_system(own, "fsync", "off")
            assert not await durability.protects_commits()


async def test_an_archiver_that_may_confirm_commits_ends_the_protection(replicated, plain_dsn):
    own = replicated.primary.dsn
    await sql(own, "GRANT pg_read_all_stats TO plain")
    await set_system(own, NAMES, "*")
    async with durability_of(plain_dsn) as durability:
        await until_protected(durability)
        async with await psycopg.AsyncConnection.connect(
            own, replication="true", application_name="pg_receivewal"
        ):
            assert not await durability.protects_commits()
            [warning] = (await durability.report()).warnings
            assert "lets pg_receivewal confirm" in warning
        await until_protected(durability)


async def test_an_outage_gives_false_and_a_statement_needs_no_database(replicated, plain_dsn):
    await set_system(replicated.primary.dsn, NAMES, "db2")
    async with TcpProxy(port_of(plain_dsn)) as proxy:
        dsn = make_conninfo(plain_dsn, port=proxy.port)
        async with durability_of(dsn, is_stated=True) as stated, durability_of(dsn) as seen:
            await stated.poll()
            assert (await stated.protects_commits(), await seen.protects_commits()) == (True, False)
            assert proxy.accepted == 0
            await until_protected(seen)
            await proxy.refuse()
            assert not await seen.protects_commits()


async def test_status_names_the_basis_and_its_remedy_ends_the_warning(replicated, plain_dsn):
    own = replicated.primary.dsn
    await replicated.standby("db3")

    async def says(service, basis, warning=""):
        address = (f"127.0.0.1:{service.port}",)
        options = ConnectionOptions(
            metadata=address, manager=address, storage=address, timeout_s=60
        )
        async with Session(options) as session:
            document = (await status(session)).document
        assert document["durability"]["basis"] == basis
        assert [warning in each for each in document["warnings"]] == [True] * bool(warning)
        return document

    stated = MetadataSettings(database=DatabaseSettings(dsn=plain_dsn, durable=True))
    async with running_server(stated) as service:
        await says(service, "stated")
    async with running_server(
        MetadataSettings(database=DatabaseSettings(dsn=plain_dsn))
    ) as service:
        await says(service, "neither", "only asynchronous standbys (db2, db3)")
        await set_system(own, NAMES, "db2, db3")
        await eventually(lambda: says(service, "standby", "with FIRST 2"))
        await set_system(own, NAMES, "FIRST 2 (db2, db3)")
        document = await eventually(lambda: says(service, "standby"))
        assert document["durability"]["failover"] == "A failover is safe only to db2 or db3."
        assert await sql(own, "SELECT DISTINCT sync_state FROM pg_stat_replication") == [("sync",)]
        await set_system(own, NAMES, "away")
        document = await eventually(lambda: says(service, "neither"))
        assert "safe" not in document["durability"]["failover"]
        [blocked] = (each for each in document["findings"] if each["code"] == "database_blocked")
        assert "not connected: away" in blocked["cause"]
        await set_system(own, NAMES, "")
