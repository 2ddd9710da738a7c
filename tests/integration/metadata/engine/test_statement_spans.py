"""Which statements are traced as errors."""

import asyncio

import psycopg
import pytest
from aquifer_metadata.adapters.postgres.engine import tracing
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from fixtures.polling import eventually
from fixtures.spans import spans_of
from sqlalchemy import text

SLOW, WRONG = "SELECT pg_sleep(60)", "SELECT 1 / 0"


async def test_a_refused_statement_is_an_error_and_a_cancelled_one_is_not(
    database_dsn, monkeypatch
):
    spans = spans_of(tracing, monkeypatch)

    def is_running():
        with psycopg.connect(database_dsn) as connection:
            query = (
                "SELECT 1 FROM pg_stat_activity WHERE query = %s AND datname = current_database()"
            )
            return connection.execute(query, [SLOW]).fetchone()

    async with Database(DatabaseOptions(dsn=database_dsn)) as database:
        tracing.trace_statements(database.engine.sync_engine)
        with pytest.raises(Exception, match="division by zero"):
            await database.read(lambda connection: connection.execute(text(WRONG)))
        slow = asyncio.create_task(database.read(lambda connection: connection.execute(text(SLOW))))
        await eventually(is_running)
        slow.cancel()
        await asyncio.wait([slow])
        await eventually(lambda: any(each.attributes["db.query.text"] == SLOW for each in spans))
    assert [each.attributes["db.query.text"] for each in spans if not each.status.is_ok] == [WRONG]
