"""The database's password changes while the service runs."""

from uuid import uuid4

import psycopg
import pytest
from aquifer_admin.commands.status import status
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_metadata import app
from aquifer_metadata.adapters.postgres.engine import primary
from aquifer_metadata.settings import DatabaseSettings, MetadataSettings
from fixtures.metadata.standbys import sql
from fixtures.polling import eventually
from psycopg.conninfo import conninfo_to_dict, make_conninfo


@pytest.mark.parametrize("ends_sessions", [True, pytest.param(False, marks=pytest.mark.wide)])
async def test_a_refused_login_is_a_finding_until_the_file_is_right(
    database_dsn, tmp_path, monkeypatch, ends_sessions
):
    monkeypatch.setattr(app, "LOGIN_TRIAL_S", 0.2)
    role, parameters = f"role_{uuid4().hex}", conninfo_to_dict(database_dsn)
    await sql(
        database_dsn,
        f"CREATE ROLE {role} LOGIN PASSWORD 'first'",
        f"GRANT ALL ON SCHEMA public TO {role}",
    )
    (file := tmp_path / "password").write_text("first\n")
    dsn = make_conninfo(**parameters | {"user": role, "password": None})
    settings = MetadataSettings(database=DatabaseSettings(dsn=dsn, password_file=file))
    async with app.running_server(settings) as service:
        own = (f"127.0.0.1:{service.port}",)
        options = ConnectionOptions(metadata=own, manager=own, storage=own, timeout_s=60)

        async def errors_are(*codes):
            async with Session(options) as session:
                findings = (await status(session)).document["findings"]
            of_database = [each for each in findings if each["subject"] == "database"]
            return (
                tuple(each["code"] for each in of_database if each["severity"] == "error") == codes
            )

        await sql(database_dsn, f"ALTER ROLE {role} PASSWORD 'zwölf #2'")
        if ends_sessions:
            end = f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{role}'"
            await eventually(lambda: sql(database_dsn, end))
        await eventually(lambda: errors_are("database_login_refused"))
        if ends_sessions:
            await eventually(lambda: not service.ready)
            assert await errors_are("database_login_refused")
        file.write_text("zwölf #2\r\n", encoding="utf-8-sig")
        await eventually(errors_are)
        await eventually(lambda: service.ready)


@pytest.mark.wide
async def test_a_refused_login_is_not_tried_again_at_once(database_dsn, monkeypatch):
    """The server logs each attempt, and may lock the role."""
    role = f"role_{uuid4().hex}"
    await sql(database_dsn, f"CREATE ROLE {role} LOGIN PASSWORD 'first'")
    parameters = conninfo_to_dict(database_dsn) | {"user": role, "password": "second"}
    connector = primary.Connector(parameters)
    monkeypatch.setattr(primary, "_REFUSAL_HOLDS_S", 3600)
    await connector.try_login()
    await sql(database_dsn, f"ALTER ROLE {role} PASSWORD 'second'")

    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        await connector.connect()

    monkeypatch.setattr(primary, "_REFUSAL_HOLDS_S", 0)
    await connector.try_login()
    assert connector.login_refusal() is None
