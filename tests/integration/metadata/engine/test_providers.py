"""Databases as operators get them: without a superuser, in other encodings and collations, on older servers."""

import re
from contextlib import contextmanager
from uuid import uuid4

import psycopg
import pytest
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.errors import InvalidConfigurationError, InvalidRequestError
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.engine.server import (
    OLDEST_SUPPORTED,
    Server,
    describe_server,
)
from aquifer_metadata.adapters.postgres.schema import check_schema, migrate
from aquifer_metadata.app import running_server
from aquifer_rpc import group_pages
from aquifer_rpc.channel import connect
from aquifer_standalone.ports import hold_port
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from fixtures.broker.cluster_steps import coordinated_by, create, register
from fixtures.deployment.members import ROOT
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.metadata.postgres import debian_programs
from fixtures.supervised import running
from psycopg.conninfo import make_conninfo
from sqlalchemy import Text, literal, select
from sqlalchemy.dialects.postgresql import JSONB

PAGE = (ROOT / "docs/install/postgresql.md").read_text()


def run(dsn, *statements):
    with psycopg.connect(dsn, autocommit=True) as connection:
        for statement in statements:
            connection.execute(statement)


@contextmanager
def encoded(postgres_dsn, encoding):
    name = f"test_{uuid4().hex}"
    run(postgres_dsn, f"CREATE DATABASE {name} ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0")
    try:
        yield make_conninfo(postgres_dsn, dbname=name)
    finally:
        run(postgres_dsn, f"DROP DATABASE {name} WITH (FORCE)")


async def echo(database, value, kind):
    return await database.read(lambda connection: connection.scalar(select(literal(value, kind))))


async def test_the_documented_statements_need_no_superuser(postgres_dsn):
    name = f"test_{uuid4().hex}"
    admin = f"{name}_admin"
    block = re.search(r"```sql\n(.*?)```", PAGE, re.DOTALL)[1].replace("aquifer", name)
    run(postgres_dsn, f"CREATE ROLE {admin} LOGIN CREATEROLE CREATEDB PASSWORD 'p'")
    try:
        run(make_conninfo(postgres_dsn, user=admin, password="p"), *block.splitlines())
        dsn = make_conninfo(postgres_dsn, user=name, password="...", dbname=name)
        await migrate(DatabaseOptions(dsn=dsn))
        async with Database(DatabaseOptions(dsn=dsn)) as database:
            await check_schema(database)
            assert (await database.read(describe_server)).warnings() == []
    finally:
        run(
            postgres_dsn,
            f"DROP DATABASE IF EXISTS {name} WITH (FORCE)",
            f"DROP ROLE IF EXISTS {name}",
            f"DROP ROLE {admin}",
        )


async def test_sql_ascii_serves_and_keeps_every_character(postgres_dsn):
    with encoded(postgres_dsn, "SQL_ASCII") as dsn:
        async with (
            running_server(metadata_settings(dsn)),
            Database(DatabaseOptions(dsn=dsn)) as database,
        ):
            assert await echo(database, "é水🌊", Text) == "é水🌊"
            assert await echo(database, {"é": "水🌊"}, JSONB) == {"é": "水🌊"}


async def test_latin1_keeps_its_characters_and_refuses_others(postgres_dsn):
    with encoded(postgres_dsn, "LATIN1") as dsn:
        options = DatabaseOptions(dsn=make_conninfo(dsn, client_encoding="LATIN1"))
        async with Database(options) as database:
            [warning] = (await database.read(describe_server)).warnings()
            assert "LATIN1" in warning
            assert await echo(database, {"name": "é"}, JSONB) == {"name": "é"}
            with pytest.raises(InvalidRequestError, match="cannot store"):
                await echo(database, "水", Text)


def test_older_servers_are_warned_of_or_refused():
    assert f"needs PostgreSQL {OLDEST_SUPPORTED} or newer" in PAGE
    assert Server(version=OLDEST_SUPPORTED, encoding="UTF8").warnings() == []
    unsupported = Server(version=13, encoding="UTF8")
    unsupported.check()
    assert unsupported.warnings() == ["PostgreSQL 13 is not supported; upgrade it to 15 or newer"]
    with pytest.raises(InvalidConfigurationError, match="PostgreSQL 12 is too old"):
        Server(version=12, encoding="UTF8").check()


@pytest.fixture
def english_dsn(tmp_path):
    """Providers sort by a language's rules. The wheel's server has no ICU, so this is Debian's."""
    server = EmbeddedPostgres(tmp_path, hold_port(), fsync=False, programs=debian_programs())
    with running(server.spec(), tmp_path):
        collation = "LOCALE_PROVIDER icu ICU_LOCALE 'en-US'"
        run(server.dsn, f"CREATE DATABASE english {collation} TEMPLATE template0")
        yield server.dsn_of("english")


async def test_pages_are_complete_in_the_collation_of_a_language(english_dsn, monkeypatch):
    monkeypatch.setattr(group_pages, "PAGE_SIZE", 2)
    in_english = ["_c", "a-z", "a1", "B", "c", "Z"]
    offsets = [GroupOffset(topic=name, partition=0, offset=1) for name in in_english]
    async with (
        running_server(metadata_settings(english_dsn)) as server,
        connect(f"127.0.0.1:{server.port}") as channel,
    ):
        metadata = GrpcClusterMetadata(channel)
        coordination = coordinated_by(1, await register(metadata, 1))
        for name in sorted(in_english):
            await create(metadata, (1,), name=name)
        for name in sorted(in_english):
            await metadata.commit_offsets(name, offsets, coordination)
        assert list(await metadata.list_groups()) == in_english
        assert await metadata.fetch_offsets("B", None) == offsets
