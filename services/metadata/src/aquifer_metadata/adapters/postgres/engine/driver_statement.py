"""Runs hot statements directly on psycopg, avoiding SQLAlchemy's overhead."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, cast

import psycopg
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.tracing import statement_span


class DriverResult(NamedTuple):
    """The names of a result's columns, and its rows."""

    columns: list[str]
    rows: list[Sequence[Any]]


class DriverStatement:
    """A query in the driver's syntax (`%(name)s`), run on a pooled connection.

    It is prepared on first use per connection. It raises SQLAlchemy's errors, so `Database` handles
    them uniformly.
    """

    def __init__(self, text: str, *, replan_runs: int = 0) -> None:
        """With `replan_runs`, the statement is prepared anew whenever it has run that often."""
        self.text: Final = text
        self._replan_runs = replan_runs
        self._runs = 0

    async def rows(
        self, connection: AsyncConnection, values: Mapping[str, Any]
    ) -> list[Sequence[Any]]:
        """Returns all rows as plain tuples. `Query` gives names to the columns."""
        return (await self.execute(connection, values)).rows

    async def execute(self, connection: AsyncConnection, values: Mapping[str, Any]) -> DriverResult:
        """Runs the statement, and returns its whole result."""
        sync_connection = connection.sync_connection
        assert sync_connection is not None
        driver = cast(
            "psycopg.AsyncConnection[Sequence[Any]]", sync_connection.connection.driver_connection
        )
        # SQLAlchemy would not commit a transaction that only the driver has begun.
        if not (driver.autocommit or connection.in_transaction()):
            await connection.begin()
        self._runs += 1
        # The driver finds prepared statements by their text, so a new comment causes a new plan. It
        # keeps a bounded number of them.
        plan_comment = f" -- plan {self._runs // self._replan_runs}" if self._replan_runs else ""
        with statement_span(sync_connection, self.text):
            try:
                cursor = await driver.execute(self.text + plan_comment, values, prepare=True)
                rows = await cursor.fetchall()
                return DriverResult(_column_names(cursor), rows)
            except psycopg.Error as error:
                if is_connection_lost := driver.closed:
                    await connection.invalidate(error)
                raise DBAPIError.instance(
                    self.text,
                    None,
                    error,
                    psycopg.Error,
                    hide_parameters=True,
                    connection_invalidated=is_connection_lost,
                    dialect=sync_connection.dialect,
                ) from error


def _column_names(cursor: psycopg.AsyncCursor[Sequence[Any]]) -> list[str]:
    """Reads only the names, because `cursor.description` also looks up each column's type."""
    result = cursor.pgresult
    assert result is not None
    return [(result.fname(number) or b"").decode() for number in range(result.nfields)]
