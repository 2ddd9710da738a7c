"""Nothing is acknowledged or shown before it is as durable as the server can make it."""

import asyncio

import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_admin.commands.status import status
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_core.errors import DeadlineExceededError
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.app import running_server
from aquifer_rpc.channel import connect
from aquifer_standalone.ports import hold_port
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.supervisor import Supervisor
from fixtures.metadata.cluster_calls import create, register
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.polling import eventually
from psycopg.conninfo import make_conninfo
from sqlalchemy import text

WAITING = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
INSERT = text("INSERT INTO copied VALUES (1)")


class Server:
    """A PostgreSQL server of one test, whose settings may be changed."""

    def __init__(self, dsn, child):
        self.dsn, self.child = dsn, child

    async def sql(self, statement):
        async with await psycopg.AsyncConnection.connect(self.dsn, autocommit=True) as connection:
            cursor = await connection.execute(statement)
            return (await cursor.fetchone())[0] if cursor.description else None

    async def require_standby(self, names):
        await self.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
        # Unlike a reload, a restart is known to have reached every process when it returns.
        await self.child.stop()
        await self.child.start()

    async def has_waiting_commit(self):
        return await self.sql(WAITING)


@pytest.fixture
async def server(tmp_path, postgres_dsn):
    postgres = EmbeddedPostgres(tmp_path, hold_port(), fsync=False)
    async with Supervisor([postgres.spec()], data_dir=tmp_path) as supervisor:
        yield Server(postgres.dsn, supervisor.child("postgres"))


@pytest.mark.parametrize("pooled", [False, True])
@pytest.mark.parametrize(
    ("given", "used"), [("off", "on"), ("local", "on"), ("remote_apply", "remote_apply")]
)
async def test_synchronous_commit_is_raised_but_never_lowered(
    request, database_dsn, pooled, given, used
):
    with psycopg.connect(database_dsn, autocommit=True) as own:
        own.execute(f"ALTER DATABASE {own.info.dbname} SET synchronous_commit = {given}")
    dsn = request.getfixturevalue("through_pgbouncer")(database_dsn) if pooled else database_dsn
    async with Database(DatabaseOptions(dsn=dsn)) as database:
        show = text("SHOW synchronous_commit")
        assert await database.write(lambda connection: connection.scalar(show)) == used


async def test_cancelled_commits_stay_invisible_until_a_standby_is_not_needed(server):
    await server.sql("CREATE TABLE copied (number int)")
    await server.require_standby("away")
    async with Database(DatabaseOptions(dsn=server.dsn, pool_size=3)) as database:
        writes = [
            asyncio.create_task(write(lambda connection: connection.execute(INSERT)))
            for write in (database.write, database.write_once)
        ]

        async def both_wait():
            return await server.sql(WAITING) == 2

        await eventually(both_wait)
        for each in writes:
            each.cancel()
        await asyncio.wait(writes)
        count = text("SELECT count(*) FROM copied")
        assert await database.read(lambda connection: connection.scalar(count)) == 0
    assert await both_wait(), "closing the pool must not cancel them either"
    assert await server.sql("SELECT count(*) FROM copied") == 0

    await server.sql("ALTER SYSTEM RESET synchronous_standby_names")
    await server.sql("SELECT pg_reload_conf()")
    await eventually(lambda: server.sql("SELECT count(*) = 2 FROM copied"))


async def test_a_restart_of_the_primary_shows_nothing_that_the_standby_lacks(server):
    async with (
        running_server(metadata_settings(server.dsn)) as service,
        connect(f"127.0.0.1:{service.port}") as channel,
    ):
        stub = ClusterMetadataServiceStub(channel)
        await register(stub, 1)
        await create(stub, "orders")
        await server.require_standby("away")

        async def read_waits():
            with pytest.raises(DeadlineExceededError):
                await stub.ListGroups(pb.ListGroupsRequest(), timeout=1)
            return await server.has_waiting_commit()

        await eventually(read_waits)
        await server.sql("ALTER SYSTEM RESET synchronous_standby_names")
        await server.sql("SELECT pg_reload_conf()")
        await eventually(lambda: stub.ListGroups(pb.ListGroupsRequest()))


async def test_status_warns_of_asynchronous_standbys_without_special_rights(server):
    await server.sql("CREATE ROLE plain LOGIN PASSWORD 'plain'")
    await server.sql("ALTER DATABASE aquifer OWNER TO plain")
    settings = metadata_settings(make_conninfo(server.dsn, user="plain", password="plain"))
    async with running_server(settings) as service:
        own = (f"127.0.0.1:{service.port}",)
        options = ConnectionOptions(metadata=own, manager=own, storage=own, timeout_s=60)

        async def standby_warnings():
            async with Session(options) as session:
                warnings = (await status(session)).document["warnings"]
            assert "fsync=off" in warnings.pop()
            return warnings

        assert await standby_warnings() == []
        await server.sql("SELECT pg_create_physical_replication_slot('disconnected')")
        async with await psycopg.AsyncConnection.connect(
            server.dsn, replication="true", application_name="streaming"
        ):
            [warning] = await eventually(standby_warnings)
        assert "asynchronous standbys (disconnected, streaming)" in warning
