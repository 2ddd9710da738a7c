"""DSN spellings, setup mistakes and transaction pooling, against real servers."""

import asyncio
import os
import subprocess
import sys
from uuid import uuid4

import psycopg
import pytest
from aquifer_core.errors import (
    AquiferError,
    InvalidConfigurationError,
    RemoteStorageUnavailableError,
)
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.engine.dsn import connection_parameters
from aquifer_metadata.adapters.postgres.schema import check_schema, migrate
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from sqlalchemy import text

SCHEMAS = "SELECT schemaname FROM pg_tables WHERE tablename = 'remote_log_segment' ORDER BY 1"


def run(dsn, statement):
    with psycopg.connect(dsn, autocommit=True) as connection:
        cursor = connection.execute(statement)
        return [row[0] for row in cursor] if cursor.description else []


async def scalar(database, statement):
    return await database.read(lambda connection: connection.scalar(text(statement)))


@pytest.mark.parametrize(
    ("dsn", "expected"),
    [
        ("postgres://u:p%40%2F+@localhost/d\n", {"password": "p@/+", "dbname": "d"}),
        ("postgresql://a:1,[::1]:2/d", {"host": "a,::1", "port": "1,2"}),
        ("postgresql://%2Frun%2Fpg/d", {"host": "/run/pg"}),
        ("password='a b' connect_timeout=9", {"password": "a b", "connect_timeout": "9"}),
        ("postgresql+psycopg://u@h:1/d", {"host": "h", "port": "1"}),
        ("postgresql://u:a/b@h/d", {"password": "a/b", "host": "h"}),
        ("postgresql:///d?host=a:1&host=b:2", {"host": "a,b", "port": "1,2"}),
    ],
)
def test_spellings(dsn, expected):
    assert expected.items() <= connection_parameters(dsn, 3).items()


@pytest.mark.parametrize(
    "dsn",
    [
        "mysql://u:secret@h/d",
        "password=top secret",
        "postgresql://u:secret@h:x/d",
        "postgresql://u:secret@h/d?sslmod=1",
        '"postgresql://u:secret@h/d"',
    ],
)
def test_an_invalid_dsn_is_rejected_without_its_password(dsn):
    with pytest.raises(InvalidConfigurationError) as raised:
        connection_parameters(dsn, 3)
    assert "secret" not in raised.value.message


@pytest.mark.parametrize(
    ("dsn", "variables", "mode"),
    [
        ("postgresql://db/d", {}, "require"),
        ("postgresql://localhost,192.0.2.1/d", {}, "require"),
        ("host=localhost hostaddr=192.0.2.1", {}, "require"),
        ("host=db sslrootcert=/ca.pem", {}, "require"),
        ("dbname=d", {"PGHOST": "db"}, "require"),
        ("service=remote", {}, "require"),
        ("dbname=d", {"PGSERVICE": "remote"}, "require"),
        ("postgresql://db/d?sslmode=disable", {}, "disable"),
        ("postgresql://db/d?sslmode=prefer", {}, "prefer"),
        ("host=db", {"PGSSLMODE": "prefer"}, None),
        ("host=db sslrootcert=system", {}, None),
        ("service=verified", {}, None),
        ("postgresql://localhost,127.0.0.2,[::1]/d", {}, None),
        ("host=db hostaddr=127.0.0.1", {}, None),
        ("host=/run/postgresql,@abstract", {}, None),
        ("dbname=d", {}, None),
    ],
)
def test_tls_is_required_beyond_loopback_unless_a_mode_is_named(
    tmp_path, monkeypatch, dsn, variables, mode
):
    """None leaves the mode to libpq."""
    services = tmp_path / "services"
    services.write_text("[remote]\nhost=db\n[verified]\nhost=db\nsslmode=verify-full\n")
    for name, value in (variables | {"PGSERVICEFILE": str(services)}).items():
        monkeypatch.setenv(name, value)
    assert connection_parameters(dsn, 3).get("sslmode") == mode


def test_a_server_without_tls_is_refused_until_the_dsn_accepts_that(database_dsn):
    """`127.1` leads to loopback, but is not known as one of its names. The listen address is that of the image."""
    server = conninfo_to_dict(database_dsn)
    if server["host"] != "127.0.0.1" or run(database_dsn, "SHOW ssl") == ["on"]:
        pytest.skip("needs a local server without TLS")

    def migration(**options):
        variables = {
            "AQUIFER_METADATA_DATABASE__DSN": make_conninfo(database_dsn, host="127.1", **options),
            "AQUIFER_METADATA_GRPC__LISTEN": "0.0.0.0:7200",
        }
        command = [sys.executable, "-m", "aquifer_metadata", "migrate"]
        return subprocess.run(
            command, env=os.environ | variables, capture_output=True, text=True, check=False
        )

    refused = migration()
    assert (refused.returncode, run(database_dsn, SCHEMAS)) == (1, [])
    assert "add sslmode=disable to the DSN" in refused.stderr.splitlines()[-1]
    assert migration(sslmode="disable").returncode == 0
    assert run(database_dsn, SCHEMAS) == ["public"]


async def test_the_dsn_overrides_our_defaults(postgres_dsn):
    dsn = make_conninfo(postgres_dsn, application_name="mine", options="-c statement_timeout=77s")
    async with Database(DatabaseOptions(dsn=dsn)) as database:
        assert await scalar(database, "SHOW application_name") == "mine"
        assert await scalar(database, "SHOW statement_timeout") == "77s"
        assert await scalar(database, "SHOW lock_timeout") == "5s"


@pytest.mark.parametrize(
    ("first_release", "schemas"), [(True, ["public"]), (False, ["own", "public"])]
)
async def test_search_path_applies_unless_the_first_release_ignored_it(
    metadata_dsn, first_release, schemas
):
    run(metadata_dsn, "CREATE SCHEMA own")
    if first_release:
        run(metadata_dsn, "COMMENT ON TABLE alembic_version IS NULL")
    options = DatabaseOptions(dsn=make_conninfo(metadata_dsn, options="-c search_path=own"))
    await migrate(options)
    async with Database(options) as database:
        await check_schema(database)
        assert await scalar(database, "SELECT current_schema()") == schemas[0]
    assert run(metadata_dsn, SCHEMAS) == schemas


@pytest.mark.parametrize(
    ("change", "revision", "remedy"),
    [
        ({"dbname": "missing"}, "head", "create it"),
        ({"options": "-c search_path=missing"}, "head", "create the schema"),
        ({"options": "-c default_transaction_read_only=on"}, "head", "primary"),
        ({}, "nonsense", "use head"),
    ],
)
async def test_setup_mistakes_name_their_remedy(database_dsn, change, revision, remedy):
    with pytest.raises(AquiferError, match=remedy) as raised:
        await migrate(DatabaseOptions(dsn=make_conninfo(database_dsn, **change)), revision)
    assert "\n" not in raised.value.message


def test_a_missing_privilege_ends_the_command_without_a_traceback(database_dsn):
    role = f"role_{uuid4().hex}"
    run(
        database_dsn,
        f"CREATE ROLE {role} LOGIN PASSWORD 'p'; REVOKE CREATE ON SCHEMA public FROM PUBLIC",
    )
    dsn = make_conninfo(database_dsn, user=role, password="p")
    done = subprocess.run(
        [sys.executable, "-m", "aquifer_metadata", "migrate"],
        env=os.environ | {"AQUIFER_METADATA_DATABASE__DSN": dsn},
        capture_output=True,
        text=True,
        check=False,
    )
    run(database_dsn, f"DROP ROLE {role}")
    assert done.returncode == 1
    assert "GRANT USAGE, CREATE" in done.stderr.splitlines()[-1]
    assert "Traceback" not in done.stderr


async def test_nothing_outlives_a_transaction_behind_pgbouncer(database_dsn, through_pgbouncer):
    pooled = through_pgbouncer(database_dsn)
    options = DatabaseOptions(dsn=pooled, pool_wait_s=60, connect_timeout_s=60)
    await asyncio.gather(migrate(options), migrate(options))
    async with Database(options) as database:
        await check_schema(database)
        timeouts = [scalar(database, "SELECT current_setting('lock_timeout')") for _ in range(100)]
        assert set(await asyncio.gather(*timeouts)) == {"5s"}
    assert run(pooled, "SHOW lock_timeout") == ["0"]
    assert run(pooled, "SELECT name FROM pg_prepared_statements") == []
    locks = (
        "SELECT 1 FROM pg_locks JOIN pg_database d ON d.oid = database WHERE locktype = "
        "'advisory' AND datname = current_database()"
    )
    assert run(database_dsn, locks) == []


async def test_statements_time_out_behind_pgbouncer(database_dsn, through_pgbouncer):
    options = DatabaseOptions(dsn=through_pgbouncer(database_dsn), statement_timeout_ms=500)
    async with Database(options) as database:
        with pytest.raises(RemoteStorageUnavailableError, match="statement timeout"):
            await scalar(database, "SELECT pg_sleep(60)")
