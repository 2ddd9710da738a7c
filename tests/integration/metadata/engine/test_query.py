"""Rows with named fields, and the agreement of every statement with the type of its rows."""

import importlib
import pkgutil
import re
import uuid
from typing import NamedTuple

import psycopg
import pytest
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.adapters import postgres
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.query import Query
from psycopg.pq import ExecStatus
from sqlalchemy import text
from sqlalchemy.dialects import postgresql

pytestmark = pytest.mark.wide

EXPANDED_LIST = re.compile(r"__\[POSTCOMPILE_\w+\]")
PARAMETER = re.compile(r"%\((\w+)\)[sb]")
TOPIC_ID = uuid.UUID(int=7)


class Offsets(NamedTuple):
    start_offset: int
    end_offset: int | None


class Log(NamedTuple):
    topic_id: KafkaUuid
    offsets: Offsets | None


class Listed(NamedTuple):
    number: int
    log: Log | None
    local: Offsets
    name: str


@pytest.mark.parametrize("statement", [text, DriverStatement])
async def test_fields_take_their_columns_and_an_optional_group_is_none_without_its_first(
    metadata_database, statement
):
    query = Query(
        Listed,
        statement(f"""
        SELECT number, CAST(topic_id AS uuid), start_offset, end_offset,
          0 AS start_offset, NULL AS end_offset, 'orders' AS name
        FROM (VALUES (1, '{TOPIC_ID}', 0, 9), (2, '{TOPIC_ID}', NULL, 9), (3, NULL, 5, 9))
          given (number, topic_id, start_offset, end_offset)
        """),
    )
    topic_id, local = KafkaUuid(TOPIC_ID.bytes), Offsets(0, None)
    rows = await metadata_database.fetch(query)
    assert rows == [
        Listed(1, Log(topic_id, Offsets(0, 9)), local, "orders"),
        Listed(2, Log(topic_id, None), local, "orders"),
        Listed(3, None, local, "orders"),
    ]
    assert rows[0].log.offsets.end_offset == 9
    with pytest.raises(ValueError, match="too many"):
        await metadata_database.read(query.one_or_none)


@pytest.mark.parametrize("statement", [text, DriverStatement])
async def test_other_columns_than_the_fields_fail_even_without_rows(metadata_database, statement):
    def without_rows(*names):
        columns = ", ".join(f"1 AS {name}" for name in names)
        return Query(Offsets, statement(f"SELECT {columns} WHERE false"))

    matching = without_rows("start_offset", "end_offset")
    assert await metadata_database.read(matching.one_or_none) is None
    for names in (
        ("start_offset",),
        ("end_offset", "start_offset"),
        ("start_offset", "last_offset"),
        ("start_offset", "end_offset", "size_bytes"),
    ):
        with pytest.raises(TypeError, match=f"Offsets needs .* returns {', '.join(names)}$"):
            await metadata_database.fetch(without_rows(*names))


def test_every_query_of_a_module_returns_the_columns_of_its_row_type(metadata_dsn, subtests):
    """PostgreSQL describes each statement without running it, so this covers the rare ones too."""
    modules = pkgutil.walk_packages(postgres.__path__, f"{postgres.__name__}.")
    names = [module.name for module in modules if ".migrations." not in module.name]
    queries = set(queries_in([vars(importlib.import_module(name)) for name in names]))
    assert len(queries) > 50
    with psycopg.connect(metadata_dsn, autocommit=True) as connection:
        for query in queries:
            with subtests.test():
                prepared = connection.pgconn.prepare(b"", as_prepared(query.statement))
                assert prepared.status == ExecStatus.COMMAND_OK, prepared.error_message
                described = connection.pgconn.describe_prepared(b"")
                query.check_columns(described.fname(n).decode() for n in range(described.nfields))


def queries_in(value):
    if isinstance(value, Query):
        yield value
    elif isinstance(value, dict):
        yield from queries_in([each for key, each in value.items() if key != "__builtins__"])
    elif isinstance(value, tuple | list):
        for each in value:
            yield from queries_in(each)


def as_prepared(statement) -> bytes:
    """Returns a statement in PostgreSQL's own syntax, which numbers the parameters."""
    if isinstance(statement, DriverStatement):
        sql = statement.text
    else:
        compiled = str(statement.compile(dialect=postgresql.psycopg.dialect()))
        sql = EXPANDED_LIST.sub("NULL", compiled)
    names = PARAMETER.findall(sql)
    numbers = {name: number for number, name in enumerate(dict.fromkeys(names), 1)}
    return PARAMETER.sub(lambda found: f"${numbers[found[1]]}", sql).replace("%%", "%").encode()
