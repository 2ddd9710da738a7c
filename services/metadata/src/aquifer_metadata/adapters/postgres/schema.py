"""Migrates the database schema and checks its version."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cache
from pathlib import Path
from typing import Final

import structlog
from alembic import command
from alembic.config import Config
from alembic.runtime.migration import MigrationContext
from alembic.script import ScriptDirectory
from alembic.script.revision import RevisionError
from alembic.util import CommandError
from aquifer_core.errors import (
    ErrorReason,
    InvalidConfigurationError,
    PreconditionError,
    RemoteStorageUnavailableError,
)
from aquifer_core.upgrade import previous_release
from sqlalchemy import Connection, event, text
from sqlalchemy.exc import DBAPIError, OperationalError, PendingRollbackError
from sqlalchemy.ext.asyncio import AsyncConnection
from sqlalchemy.pool import NullPool

from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.engine.error_text import describe
from aquifer_metadata.adapters.postgres.engine.server import describe_server
from aquifer_metadata.adapters.postgres.engine.session import (
    SEARCH_PATH_MARK,
    apply_local_settings,
    create_engine,
    is_pooled,
)
from aquifer_metadata.adapters.postgres.tables import metadata
from aquifer_metadata.adapters.postgres.upgrade_check import check_may_migrate

logger = structlog.get_logger(__name__)

_MIGRATION_LOCK = 4_919_405_001
"""Key of the advisory lock that lets one replica migrate while the others wait."""
_LOCK_POLL_S: Final = 0.1

_LOCK_FAILURES = frozenset({"55P03", "40P01"})
"""lock_not_available, deadlock_detected."""

# Oldest blockers first, in this database only. An index build waits for all older snapshots, whatever tables
# they use.
_OLDEST_HOLDERS = text("""
SELECT a.pid, a.application_name, min(c.relname) AS relname,
  extract(epoch FROM clock_timestamp() - a.xact_start)::int AS age_s
FROM pg_stat_activity a
LEFT JOIN pg_locks l ON l.pid = a.pid AND l.granted AND l.database = a.datid
LEFT JOIN pg_class c ON c.oid = l.relation AND c.relname = ANY(:tables)
WHERE a.datname = current_database()
  AND a.pid <> pg_backend_pid()
  AND (c.relname IS NOT NULL OR a.backend_xmin IS NOT NULL)
GROUP BY a.pid, a.application_name, a.xact_start
ORDER BY min(c.relname) IS NULL, a.xact_start LIMIT 3
""")


async def migrate(
    options: DatabaseOptions,
    revision: str = "head",
    *,
    lock_wait_s: float = 60.0,
    index_wait_s: float = 600.0,
) -> None:
    """Migrates the schema to a revision, forward or back; idempotent, safe from several replicas at
    once.

    Each step is its own transaction. Statements wait at most `options.lock_timeout_ms` for a table
    lock, so a migration fails instead of blocking traffic and can be rerun. Large indexes are built
    concurrently; see `migrations.online_indexes`.

    Args:
        revision: `head`, `base` or the name of a revision.
        lock_wait_s: how long to wait for a migration that another process carries out.
        index_wait_s: how long an index build waits for other transactions; it does not block them.

    Raises:
        InvalidConfigurationError: PostgreSQL is too old, or the revision is unknown.
        PreconditionError: the schema is newer than this service knows, a running process is older
            than the previous release, another migration holds the lock, or a table is in use for
            longer than the lock timeout.
        RemoteStorageUnavailableError: PostgreSQL is unavailable or the connection was lost; a retry
            resumes.
    """
    async with Database(options) as database:
        (await database.read(describe_server)).check()
        current = await database.read(lambda connection: connection.run_sync(_current_revision))
        # A relative step forward, such as "+1", is checked like the newest revision.
        target = head_revision() if revision == "head" or revision.startswith("+") else revision
        # Revisions are zero-padded numbers, so they compare correctly as text. "base" would sort
        # after all of them, and is excluded.
        goes_beyond_previous_release = target > previous_release.SCHEMA and target != "base"
        # A rolling upgrade is possible only from the previous release, so no older process may run.
        if current is not None and current < target and goes_beyond_previous_release:
            await check_may_migrate(database, current)
    if revision == "head" and current == head_revision():
        logger.info("schema_migrated", revision=revision)
        return
    engine = create_engine(
        database.connector,
        options.pooling,
        defaults={"lock_timeout": options.lock_timeout_ms},
        # A migration may take long; only its waits for locks are bounded.
        overrides={"statement_timeout": 0, "idle_in_transaction_session_timeout": 0},
        poolclass=NullPool,
    )
    event.listen(engine.sync_engine, "begin", _on_begin)
    try:
        async with engine.connect() as connection, _migration_lock(connection, lock_wait_s):
            await connection.run_sync(_refuse_newer)
            await connection.rollback()  # Ends the transaction that the check has begun.
            await _run_with_lock_timeout(connection, revision, index_wait_s)
    except DBAPIError as error:
        message = f"cannot migrate the database schema: {describe(error.orig)}"
        if isinstance(error, OperationalError):
            raise RemoteStorageUnavailableError(
                message, reason=ErrorReason.DATABASE_UNAVAILABLE
            ) from error
        raise _mismatch(current, message) from error
    except (CommandError, RevisionError) as error:
        raise InvalidConfigurationError(
            f"cannot migrate to {revision!r}: {error}; use head, base or a revision up to {head_revision()}"
        ) from error
    finally:
        await engine.dispose()
    logger.info("schema_migrated", revision=revision)


async def check_schema(database: Database) -> None:
    """Makes sure that the schema is exactly the one this service was written for, and logs the server's shortcomings.

    Raises:
        InvalidConfigurationError: PostgreSQL is too old.
        PreconditionError: the revision differs (SCHEMA_MISMATCH); the message gives the remedy.
    """
    server = await database.read(describe_server)
    server.check()
    for problem in server.warnings():
        logger.warning("database_unsuitable", problem=problem)
    current = await database.read(lambda connection: connection.run_sync(_current_revision))
    expected = head_revision()
    if current == expected:
        return
    known = {script.revision for script in _scripts().walk_revisions()}
    remedy = (
        "run `aquifer-metadata migrate`"
        if current is None or current in known
        else "it is newer: upgrade this service"
    )
    raise _mismatch(
        current, f"the database schema is {current}, this service needs {expected}; {remedy}"
    )


@cache
def head_revision() -> str:
    """The revision this service was written for."""
    head = _scripts().get_current_head()
    assert head is not None
    return head


def _on_begin(connection: Connection) -> None:
    if is_pooled(connection):
        apply_local_settings(connection)


def _configuration() -> Config:
    configuration = Config()
    configuration.set_main_option("script_location", str(Path(__file__).parent / "migrations"))
    configuration.set_main_option("path_separator", "os")
    return configuration


def _scripts() -> ScriptDirectory:
    return ScriptDirectory.from_config(_configuration())


@asynccontextmanager
async def _migration_lock(connection: AsyncConnection, wait_s: float) -> AsyncIterator[None]:
    """Holds the advisory lock that lets only one process migrate, after waiting up to `wait_s` for it.

    The migrating session holds the lock. Behind a connection pooler, an open transaction of a
    second connection holds it instead.
    """
    if is_pooled(connection):
        async with connection.engine.connect() as holder:
            await holder.execution_options(isolation_level="READ COMMITTED")
            await _acquire(holder, "pg_try_advisory_xact_lock", wait_s)
            yield
    else:
        await _acquire(connection, "pg_try_advisory_lock", wait_s)
        await connection.commit()
        yield


async def _acquire(connection: AsyncConnection, function: str, wait_s: float) -> None:
    """Polls for the migration lock with the SQL `function`, and raises `PreconditionError` after `wait_s`.

    The session must hold no snapshot while it waits. The other migration may be building an index
    concurrently, and such a build waits for all older snapshots. A blocking lock call would hold a
    snapshot, so this function polls. A statement with bound parameters would hold one too, so the
    lock's key is written into the SQL.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + wait_s
    while not await connection.scalar(text(f"SELECT {function}({_MIGRATION_LOCK})")):
        await connection.rollback()
        if loop.time() >= deadline_s:
            raise PreconditionError(
                f"another migration has held the lock for {wait_s:g} s; try again when it is done",
                reason=ErrorReason.SCHEMA_MISMATCH,
            )
        await asyncio.sleep(_LOCK_POLL_S)


async def _run_with_lock_timeout(
    connection: AsyncConnection, revision: str, index_wait_s: float
) -> None:
    """Runs the migration, and turns a lost connection or a failure to lock a table into an error with a remedy."""
    try:
        await connection.run_sync(_run, revision, index_wait_s)
        await connection.commit()
    except (OperationalError, PendingRollbackError) as error:
        cause = _first_cause(error)
        if connection.invalidated:
            raise RemoteStorageUnavailableError(
                (
                    "the database connection broke while the schema was migrated: "
                    f"{describe(getattr(cause, 'orig', cause))}; run it again to resume"
                ),
                reason=ErrorReason.DATABASE_UNAVAILABLE,
            ) from cause
        driver_error = getattr(cause, "orig", None)
        if getattr(driver_error, "sqlstate", None) not in _LOCK_FAILURES:
            raise
        raise await _lock_timeout_error(connection) from error


def _first_cause(error: BaseException) -> BaseException:
    """The original connection error, rather than one raised during cleanup."""
    context = error.__context__
    return context if isinstance(error, PendingRollbackError) and context else error


async def _lock_timeout_error(connection: AsyncConnection) -> PreconditionError:
    """Rolls back, and returns an error that names the sessions that probably kept a table locked."""
    await connection.rollback()
    current = await connection.run_sync(_current_revision)
    holders = await _oldest_holders(connection)
    return PreconditionError(
        f"timed out waiting to lock a table for migration; the schema is intact at {current}"
        f" and still serves traffic. {holders}; wait for it or stop it with"
        " pg_terminate_backend, then run `aquifer-metadata migrate` again",
        reason=ErrorReason.SCHEMA_MISMATCH,
        metadata={"found": current or "", "expected": head_revision()},
    )


async def _oldest_holders(connection: AsyncConnection) -> str:
    """Describes the sessions that probably block the migration."""
    rows = await connection.execute(_OLDEST_HOLDERS, {"tables": list(metadata.tables)})
    holders = [
        f"process {row.pid} ({row.application_name or 'unnamed'}) has been using"
        f" {row.relname or 'the database'} for {row.age_s} s"
        for row in rows
    ]
    return "; ".join(holders) or "The lock has since been released"


def _current_revision(connection: Connection) -> str | None:
    return MigrationContext.configure(connection).get_current_revision()


def _refuse_newer(connection: Connection) -> None:
    """Raises `PreconditionError` if the database's schema is a revision that this service does not know."""
    current = _current_revision(connection)
    known = {script.revision for script in _scripts().walk_revisions()}
    if current is not None and current not in known:
        raise _mismatch(
            current,
            f"the database schema is {current}, which this service does not know; upgrade this service",
        )


def _run(connection: Connection, revision: str, index_wait_s: float) -> None:
    """Runs Alembic's upgrade or downgrade to `revision` on this connection."""
    configuration = _configuration()
    configuration.attributes["connection"] = connection
    configuration.attributes["index_wait_s"] = index_wait_s
    current = _current_revision(connection)
    is_downgrade = _is_back(revision, current)
    # Each migration step needs its own transaction.
    connection.rollback()
    if is_downgrade:
        command.downgrade(configuration, revision)
    else:
        command.upgrade(configuration, revision)
        if current is None:
            # Mark the new tables as created with the DSN's `options`, such as `search_path`, in
            # effect. Tables without this SQL comment may be in a schema that ignores those options.
            connection.execute(text(f"COMMENT ON TABLE alembic_version IS '{SEARCH_PATH_MARK}'"))


def _is_back(revision: str, current: str | None) -> bool:
    """Returns whether reaching `revision` from `current` takes a downgrade."""
    if revision in ("base", "head") or revision.startswith(("-", "+")):
        return revision[0] in "b-"  # "base", or a relative step such as "-1".
    older = {script.revision for script in _scripts().walk_revisions(head=current or "base")}
    return revision in older


def _mismatch(current: str | None, message: str) -> PreconditionError:
    return PreconditionError(
        message,
        reason=ErrorReason.SCHEMA_MISMATCH,
        metadata={"found": current or "", "expected": head_revision()},
    )
