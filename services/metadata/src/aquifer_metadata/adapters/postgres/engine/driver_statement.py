"""Runs hot statements directly on psycopg, avoiding SQLAlchemy's overhead."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

import psycopg
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.tracing import statement_span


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
        """Returns all rows."""
        pooled = connection.sync_connection
        assert pooled is not None
        driver = cast("psycopg.AsyncConnection[Sequence[Any]]", pooled.connection.driver_connection)
        # SQLAlchemy would not commit a transaction that only the driver has begun.
        if not (driver.autocommit or connection.in_transaction()):
            await connection.begin()
        self._runs += 1
        # The driver keeps a bounded number of prepared statements, by their text.
        plan = f" -- plan {self._runs // self._replan_runs}" if self._replan_runs else ""
        with statement_span(pooled, self.text):
            try:
                cursor = await driver.execute(self.text + plan, values, prepare=True)
                return await cursor.fetchall()
            except psycopg.Error as error:
                if lost := driver.closed:
                    await connection.invalidate(error)
                raise DBAPIError.instance(
                    self.text,
                    None,
                    error,
                    psycopg.Error,
                    hide_parameters=True,
                    connection_invalidated=lost,
                    dialect=pooled.dialect,
                ) from error
