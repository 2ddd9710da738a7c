"""Updates many rows in one statement, and lets concurrent conditional updates share one commit."""

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from aquifer_core.errors import InvalidRequestError
from aquifer_core.runtime.gathered import RequestBatcher
from sqlalchemy import Table, TextClause, text
from sqlalchemy.exc import DataError
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.engine.database import Database

_MAX_BATCH_ROWS: Final = 256
# The planner expects fewer rows from unnest than from jsonb_array_elements, and so prefers the primary key.
_UPDATE: Final = """
UPDATE {table} AS stored SET {assignments}
FROM unnest(ARRAY(SELECT jsonb_array_elements(CAST(:rows AS jsonb)))) WITH ORDINALITY AS batch (document, number),
  jsonb_populate_record(CAST(NULL AS {table}), batch.document) AS given
WHERE {key} AND ({condition}) RETURNING batch.number
"""


def update_of_rows(
    table: Table, *, condition: str = "true", keep: Collection[str] = (), counter: str = ""
) -> TextClause:
    """Returns a statement that replaces rows by primary key with those in the JSON array `:rows`.

    The statement returns the positions in the array, from 1, of the rows that it has replaced.

    Args:
        condition: SQL that compares the rows `stored` and `given`. A row is replaced only if it
            holds.
        keep: The columns that are left unchanged.
        counter: A column of the primary key that the update changes, such as a version. Rows are
            matched by the key's other columns, so only `condition` compares this one.
    """
    equals = '"{0}" = given."{0}"'.format
    key = [column.name for column in table.primary_key if column.name != counter]
    changed = [column.name for column in table.c if column.name not in (*key, *keep)]
    return text(
        _UPDATE.format(
            table=table.name,
            assignments=", ".join(map(equals, changed)),
            key=" AND ".join("stored." + equals(name) for name in key),
            condition=condition,
        )
    )


class BatchedUpdate:
    """Replaces rows by primary key. Concurrent callers share one statement and one commit."""

    def __init__(
        self, database: Database, table: Table, condition: str, *, counter: str = ""
    ) -> None:
        """A row is replaced only if the SQL `condition` holds for the rows `stored` and `given`.

        `counter` names a column of the primary key that updates change, if there is one.
        """
        self._database = database
        self._client_texts = {
            column.name: column.type for column in table.c if isinstance(column.type, ClientText)
        }
        self._statement = update_of_rows(table, condition=condition, counter=counter)
        self._batcher: RequestBatcher[str, bool] = RequestBatcher(
            self._execute,
            most_together=_MAX_BATCH_ROWS,
            # A single row can cause these errors, so the batch is split to find that row.
            is_of_one=lambda error: isinstance(error, InvalidRequestError | DataError),
        )

    async def replace(self, row: Mapping[str, Any]) -> bool:
        """Replaces a row if the condition holds, and returns True once the new row is durable.

        Of several updates of a row in one batch, at most one succeeds. After False, read the row
        again: an interrupted batch is repeated, and its first attempt may have committed.
        """
        return await self._batcher.answer(self._encoded(row))

    async def replace_in(
        self, connection: AsyncConnection, rows: Iterable[Mapping[str, Any]]
    ) -> list[bool]:
        """Replaces rows within the caller's transaction, and returns for each whether it was replaced."""
        return await self._update(list(map(self._encoded, rows)), connection)

    def _encoded(self, row: Mapping[str, Any]) -> str:
        """Returns a row as JSON, with its `ClientText` columns in their stored form."""
        dialect = self._database.engine.dialect
        texts = {
            name: kind.process_bind_param(row[name], dialect)
            for name, kind in self._client_texts.items()
        }
        return json.dumps({**row, **texts}, default=str, ensure_ascii=False)

    async def _execute(self, rows: Sequence[str]) -> list[bool]:
        return await self._database.write_once(partial(self._update, rows))

    async def _update(self, rows: Sequence[str], connection: AsyncConnection) -> list[bool]:
        written = set(await connection.scalars(self._statement, {"rows": f"[{','.join(rows)}]"}))
        return [number in written for number in range(1, len(rows) + 1)]
