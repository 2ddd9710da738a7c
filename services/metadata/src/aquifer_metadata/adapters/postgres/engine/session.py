"""Applies timeouts and the search path to a connection, directly or through a transaction pooler.

A transaction pooler rejects startup options and may run each transaction on a different server
connection. Behind one, nothing may outlive a transaction: no setting, prepared statement, advisory
lock or LISTEN.
"""

import json
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, Literal

import psycopg
import structlog
from aquifer_rpc.process.silent_peers import PROBE_INTERVAL_S, PROBES, SILENCE_MS
from psycopg import sql
from psycopg.abc import AdaptContext
from sqlalchemy import Connection, event
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, create_async_engine
from sqlalchemy.pool import ConnectionPoolEntry

from aquifer_metadata.adapters.postgres.engine.dsn import engine_url
from aquifer_metadata.adapters.postgres.engine.primary import IS_PRIMARY, SERVER_RUN, Connector

logger = structlog.get_logger(__name__)

Pooling = Literal["auto", "session", "transaction"]

SEARCH_PATH_MARK: Final = "Aquifer: created with the options of the DSN in effect"
"""Comment on `alembic_version`. Stored by 0.1.0: tables without it, in a schema that ignores the DSN's `options`."""

_KEEPALIVE: Final = {
    "tcp_keepalives_idle": PROBE_INTERVAL_S,
    "tcp_keepalives_interval": PROBE_INTERVAL_S,
    "tcp_keepalives_count": PROBES,
    "tcp_user_timeout": SILENCE_MS,
}
"""With these, the server ends the sessions of a vanished replica and releases their locks. Its own
default is two hours.
"""
_SET_LOCAL: Final = "aquifer_set_local"
_SERVER_RUN: Final = "aquifer_server_run"
_READ_ONLY_AT_START: Final = "aquifer_read_only_at_start"
_READ_ONLY: Final = "default_transaction_read_only"
_SESSION: Final = """
SELECT to_regclass('remote_log_segment') IS NOT NULL, ARRAY(SELECT lower(name) FROM pg_settings WHERE source = 'client')
"""
_DURABLE_COMMIT: Final = """
SELECT CASE WHEN mode IN ('off', 'local') THEN 'on' ELSE mode END FROM current_setting('synchronous_commit') AS mode
"""
_UNMARKED_SCHEMA: Final = """
SELECT relnamespace::regnamespace::text
FROM pg_class
WHERE oid = to_regclass('remote_log_segment')
  AND obj_description(to_regclass('alembic_version'), 'pg_class') IS DISTINCT FROM %s
"""


def create_engine(
    connector: Connector,
    pooling: Pooling,
    *,
    defaults: Mapping[str, object],
    overrides: Mapping[str, object] | None = None,
    **engine_options: Any,
) -> AsyncEngine:
    """Creates an engine whose transactions run with the given server settings.

    Args:
        pooling: whether a transaction pooler is in between.
        defaults: server settings that apply unless the DSN's `options` set them.
        overrides: server settings that always apply.
        **engine_options: passed to SQLAlchemy.
    """
    defaults = {**_KEEPALIVE, **defaults}
    engine = create_async_engine(
        engine_url(connector.parameters),
        connect_args={"async_creator_fn": partial(_connect, connector)},
        # A SQL_ASCII database stores any UTF-8, but rejects escapes of it in jsonb.
        json_serializer=partial(json.dumps, ensure_ascii=False),
        **engine_options,
    )

    async def configure(connection: psycopg.AsyncConnection[Any], info: dict[str, Any]) -> None:
        """Applies the server settings to a new connection, and notes facts about it in `info`.

        Behind a pooler the settings last only for one transaction, so their statement is saved for
        `apply_local_settings` to repeat.
        """
        try:
            pooled = await detect_pooler(connection, pooling)
            settings = await _settings(connection, connector, defaults) | dict(overrides or {})
            # Brokers delete data on the strength of a commit, so `synchronous_commit` is at least
            # `on`. It is set even if unchanged, so that a configuration reload cannot lower it.
            cursor = await connection.execute(_DURABLE_COMMIT, prepare=False)
            [(commit_mode,)] = await cursor.fetchall()
            settings["synchronous_commit"] = commit_mode
            # The third argument of `set_config` limits a setting to the current transaction.
            set_configs = sql.SQL(", ").join(
                sql.SQL("set_config({}, {}, {})").format(name, str(value), pooled)
                for name, value in settings.items()
            )
            statement = sql.SQL(f"SELECT {SERVER_RUN}, {IS_PRIMARY}, ") + set_configs
            if pooled:
                connection.prepare_threshold = None  # turns prepared statements off
                info[_SET_LOCAL] = statement.as_string(connection)
            cursor = await connection.execute(statement)
            [(server_run, *_)] = await cursor.fetchall()
            info[_SERVER_RUN] = server_run
            info[_READ_ONLY_AT_START] = connection.info.parameter_status(_READ_ONLY)
            await connection.commit()
        except BaseException:
            await connection.close()
            raise

    def on_connect(adapted: Any, entry: ConnectionPoolEntry) -> None:
        adapted.run_async(lambda connection: configure(connection, entry.info))

    # This listener runs first, because SQLAlchemy's own one reads the current schema.
    event.listen(engine.sync_engine, "connect", on_connect, insert=True)
    return engine


async def _connect(
    connector: Connector, *, context: AdaptContext | None = None, **_of_url: object
) -> psycopg.AsyncConnection[Any]:
    """Connects with SQLAlchemy's adapters of types. The engine's URL is only a label."""
    return await connector.connect(context=context)


async def probe_from_server(connection: psycopg.AsyncConnection[Any]) -> None:
    """Sets TCP keepalives on the server's side of a connection that is not from the pool.

    The server then ends the session once this host is silent. Limits that the DSN's `options` set
    are left alone.
    """
    await connection.execute(
        "SELECT set_config(name, value, false) FROM pg_settings"
        " JOIN json_each_text(%s::json) ON key = name WHERE source <> 'client'",
        [json.dumps(_KEEPALIVE)],
    )


async def detect_pooler(connection: psycopg.AsyncConnection[Any], pooling: Pooling) -> bool:
    """Returns whether to assume transaction pooling.

    With `auto`, it compares the process id that was announced at login with the id of the server
    process that runs a query. They differ behind a pooler, which announces an id of its own.
    """
    if pooling != "auto":
        return pooling == "transaction"
    cursor = await connection.execute("SELECT pg_backend_pid()")
    return await cursor.fetchone() != (connection.info.backend_pid,)


def is_pooled(connection: Connection | AsyncConnection) -> bool:
    """Returns whether a connection of `create_engine` goes through a transaction pooler."""
    return _SET_LOCAL in connection.info


def apply_local_settings(connection: Connection) -> bool:
    """Applies the server settings to the current transaction of a connection behind a pooler.

    Notes which server run the transaction has reached, and returns whether that server is a
    primary.
    """
    connection.info[_SERVER_RUN], is_primary, *_ = connection.exec_driver_sql(
        connection.info[_SET_LOCAL], execution_options={"no_parameters": True}
    ).one()
    return bool(is_primary)


def server_run_of(info: Mapping[str, Any]) -> str | None:
    """Returns the `SERVER_RUN` that a connection with this `info` reaches.

    Behind a transaction pooler, it is that of the last transaction.
    """
    server_run: str | None = info.get(_SERVER_RUN)
    return server_run


def has_turned_read_only(connection: AsyncConnection) -> bool:
    """Returns whether the server of a direct connection has announced that it became read-only.

    The announcement comes with an ordinary response, so this check costs no round trip.
    """
    assert connection.sync_connection is not None
    driver: Any = connection.sync_connection.connection.driver_connection
    return bool(driver.info.parameter_status(_READ_ONLY) != connection.info[_READ_ONLY_AT_START])


async def _settings(
    connection: psycopg.AsyncConnection[Any],
    connector: Connector,
    defaults: Mapping[str, object],
) -> dict[str, object]:
    """Returns the server settings to apply: the `defaults` that the DSN's `options` do not set.

    The result can also have a `search_path`. Release 0.1.0 ignored the options, so its tables may
    be in another schema than the options select. If the selected schema has no tables, the search
    path is pointed at the schema that has them.
    """
    if not connection.info.options:
        return dict(defaults)
    [(has_tables, set_by_dsn)] = await (await connection.execute(_SESSION)).fetchall()
    await connection.commit()
    settings = {name: value for name, value in defaults.items() if name not in set_by_dsn}
    if not has_tables and (schema := await _first_release_schema(connector)):
        # Starting with empty tables would orphan every remote segment.
        logger.warning("search_path_overridden_by_existing_tables", schema=schema)
        settings["search_path"] = schema
    return settings


async def _first_release_schema(connector: Connector) -> str | None:
    """Returns the schema in which release 0.1.0 created its tables, or None if there is none.

    That release ignored the DSN's `options`, so this looks through a connection without them.

    Stored by 0.1.0: such tables.
    """
    try:
        connection = await connector.connect(options="")
    except psycopg.OperationalError as error:
        # Some proxies route by the options, and refuse a connection without them. Release 0.1.0
        # could not have connected through such a proxy, so it has left no tables.
        if "options" in str(error):
            return None
        raise
    async with connection:
        row = await (await connection.execute(_UNMARKED_SCHEMA, [SEARCH_PATH_MARK])).fetchone()
    return None if row is None else str(row[0])
