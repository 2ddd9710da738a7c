"""Provides the connection pool, transactions, and retries during PostgreSQL outages.

*Work* is a function that runs statements on a connection. A *server run* identifies one run of one
PostgreSQL server, so it changes with a restart or a failover. Results from a former server run are
discarded. A connection is *pooled* if it goes through a transaction pooler such as PgBouncer, where
each transaction may reach another server.
"""

import asyncio
import copy
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    nullcontext,
    suppress,
)
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, Final, NoReturn, Protocol

import structlog
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import (
    AquiferError,
    ConcurrentUpdateError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    RemoteStorageUnavailableError,
)
from aquifer_core.runtime.backoff import Backoff
from psycopg.pq import PipelineStatus
from sqlalchemy import Executable, Row, event, text
from sqlalchemy.exc import (
    DataError,
    DBAPIError,
    DisconnectionError,
    InterfaceError,
    OperationalError,
)
from sqlalchemy.exc import TimeoutError as PoolTimeoutError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine
from sqlalchemy.pool import ConnectionPoolEntry

from aquifer_metadata.adapters.postgres.engine.commits import Commits
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.dsn import connection_parameters
from aquifer_metadata.adapters.postgres.engine.error_text import describe
from aquifer_metadata.adapters.postgres.engine.idle_connections import ping_idle_connections
from aquifer_metadata.adapters.postgres.engine.kept_connections import KeptConnections
from aquifer_metadata.adapters.postgres.engine.login import choose_login
from aquifer_metadata.adapters.postgres.engine.pool_metrics import POOLS, PoolMetrics
from aquifer_metadata.adapters.postgres.engine.primary import NOT_PRIMARY, Connector
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.engine.session import (
    Pooling,
    apply_local_settings,
    create_engine,
    has_turned_read_only,
    is_pooled,
    server_run_of,
)

logger = structlog.get_logger(__name__)

type Work[T] = Callable[[AsyncConnection], Awaitable[T]]
_Values = Mapping[str, Any]

_CONFLICT = frozenset({"40001", "40P01"})
"""serialization_failure, deadlock_detected: retry the whole transaction."""
_BUSY = frozenset({"55P03", "57014"})
"""lock_not_available, query_canceled: a lock or statement timeout."""
_READ_ONLY = "25006"
"""read_only_sql_transaction: the server is a standby."""
_UNSTORABLE = frozenset({"22021", "22P05", "54000"})
"""character_not_in_repertoire, untranslatable_character: NUL in a text or in JSON.
program_limit_exceeded: a key of kilobytes.
"""
_SCHEMA = frozenset({"42P01", "42703"})
"""undefined_table, undefined_column."""
_BACKOFF: Final = Backoff.between(0.04, 5.0, jitter=0.8)
_SETUP = frozenset({"42501", "42P05", "26000"})
"""insufficient_privilege, and prepared statements behind an undetected pooler."""
_WRITE: Final[Mapping[str, Any]] = {"isolation_level": "READ COMMITTED"}
_SNAPSHOT: Final[Mapping[str, Any]] = {
    "isolation_level": "REPEATABLE READ",
    "postgresql_readonly": True,
}
_RETURN_S = 5.0
_JUST_NOW_S: Final = 0.6
_DETACHED_TIMEOUTS: Final = 6
_CONTENDED_CONNECTIONS: Final = 2
_NOTIFY = DriverStatement("SELECT pg_notify(%(channel)s, %(payload)s)")
_OUTAGE_CLASSES = ("08", "53", "57P", "58")
"""Connection, resources (too many connections, disk full), shutdown and start-up, system errors."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseOptions:
    """PostgreSQL connection options.

    Attributes:
        dsn: `postgresql://user:password@host:port/name?...`, as libpq takes it.
        password_file, rds_iam_region: a source of passwords that is asked for each new connection.
        pooling: `transaction` behind a transaction pooler, `session` otherwise; `auto` detects a pooler.
        pool_size: maximum connections for statements.
        reserved_connections: further connections, which only `Database.reserved` uses.
        pool_wait_s: timeout for acquiring a connection.
        connect_timeout_s: connection timeout.
        statement_timeout_ms: statement timeout.
        lock_timeout_ms: lock timeout.
        attempts: maximum attempts after a conflict or a lost connection.
        retry_after_ms: retry delay suggested to callers while PostgreSQL is unavailable.
    """

    dsn: str = field(repr=False)
    password_file: Path | None = None
    rds_iam_region: str | None = None
    pooling: Pooling = "auto"
    pool_size: int = 10
    pool_wait_s: float = 5.0
    connect_timeout_s: int = 3
    statement_timeout_ms: int = 10_000
    lock_timeout_ms: int = 5_000
    attempts: int = 4
    retry_after_ms: int = 500
    reserved_connections: int = 0


class WorkGuard(Protocol):
    """Checks the database around each read or write."""

    async def __call__[T](self, run: Callable[[], Awaitable[T]], *, is_change: bool) -> T:
        """Returns the result of `run`, unless it must not be trusted."""


@dataclass(slots=True)
class _Seen:
    """What the connections of a pool have revealed."""

    connections_opened: int = 0
    server_run: str | None = None
    """The server that the newest connection or pooled transaction has reached. Connections to any
    other are discarded.
    """
    answers: int = 0
    """How often a server's result was checked and accepted."""
    former_answers: int = 0
    """The value of `answers` when `server_run` last changed."""
    is_pooled: bool = False
    changes: int = 0
    """The number of connections that have broken or were opened."""
    answered_s: float = -inf
    """When the last statement or transaction ended, unless it failed."""

    def reach(self, server_run: str | None) -> None:
        if server_run != self.server_run:
            self.server_run, self.former_answers = server_run, self.answers


@dataclass(slots=True)
class _Lifetime:
    """What it takes to leave no connection open."""

    is_over: bool = False
    preparing: dict[asyncio.Task[Any] | None, Any] = field(default_factory=dict)
    """The driver's connections that a task has opened and the pool does not have yet."""


class Database(AbstractAsyncContextManager["Database"]):
    """A pool of tested connections, with transactions that are retried where that is safe.

    Attributes:
        reserved: The same database for short statements that a lease depends on. They do not queue
            behind others for a connection.

    Raises from `read`, `snapshot` and `write`:
        RemoteStorageUnavailableError: PostgreSQL does not respond (DATABASE_UNAVAILABLE).
        ConcurrentUpdateError: conflicts persisted through every attempt.
        PreconditionError: a table or column is missing (SCHEMA_MISMATCH).
        InvalidRequestError: a text contains NUL, or is too long for a key.
    """

    def __init__(self, options: DatabaseOptions, pools: PoolMetrics = POOLS) -> None:
        self.options = options
        parameters = connection_parameters(options.dsn, options.connect_timeout_s)
        login = choose_login(parameters, options.password_file, options.rds_iam_region)
        self.connector = Connector(parameters, login)
        self.engine: AsyncEngine = create_engine(
            self.connector,
            options.pooling,
            defaults={
                "statement_timeout": options.statement_timeout_ms,
                "lock_timeout": options.lock_timeout_ms,
                "idle_in_transaction_session_timeout": options.statement_timeout_ms,
                "timezone": "UTC",
            },
            pool_size=options.pool_size,
            max_overflow=options.reserved_connections,
            pool_timeout=options.pool_wait_s,
            pool_use_lifo=True,
            # Most work is a single read, so autocommit is the default.
            isolation_level="AUTOCOMMIT",
            skip_autocommit_rollback=True,
            hide_parameters=True,
        )
        event.listen(self.engine.sync_engine, "checkout", self._refuse_former_server)
        ping_idle_connections(self.engine.sync_engine)
        self._pool = pools.record_of(self.engine.sync_engine)  # the pool's metrics
        # The tasks that return connections to the pool.
        self._returns = TaskOwner(on_failure=lambda _: None)  # the waiter, if any, gets the error
        self._contended = asyncio.Semaphore(_CONTENDED_CONNECTIONS)  # slots of `write_contended`
        self._commits = Commits(self.connector, timeout_s=options.statement_timeout_ms / 1000 + 1)
        self._detached = TaskOwner(on_failure=lambda _: None)  # the tasks of `detach`
        self._seen = _Seen()
        self._guard: WorkGuard | None = None
        self._lifetime = _Lifetime()
        # These run first and last for a new connection, to track it while it is being prepared.
        event.listen(self.engine.sync_engine, "connect", self._opening, insert=True)
        event.listen(self.engine.sync_engine, "connect", self._opened)
        # Connections that stay checked out briefly, for the next statement.
        self._kept = KeptConnections(self._start_release)
        for name in ("connect", "invalidate"):
            event.listen(self.engine.sync_engine, name, self._distrust_connections)
        # With reserved connections, `reserved` is a shallow copy of this object. Each of the two
        # has a semaphore that limits it to its share of the connections. They use one pool, so
        # that they notice a change of the server together.
        self._share: asyncio.Semaphore | None = None
        self.reserved: Database = self
        if options.reserved_connections:
            self.reserved = copy.copy(self)
            self.reserved.reserved = self.reserved
            self.reserved._share = asyncio.Semaphore(options.reserved_connections)
            self._share = asyncio.Semaphore(options.pool_size)

    @property
    def connections_opened(self) -> int:
        """How many connections were opened so far.

        While this is unchanged and `is_pooled` is false, statements reach the same run of the same
        server.
        """
        return self._seen.connections_opened

    @property
    def commit_wait_s(self) -> float:
        """The median time of the recent commits."""
        return self._commits.waits.median_s()

    @property
    def mark(self) -> int:
        """The present moment, for `was_replaced_since`."""
        return self._seen.answers

    def was_replaced_since(self, mark: int) -> bool:
        """Returns whether any work since a mark ran on a server that has been replaced or restarted since."""
        return self._seen.former_answers > mark

    @property
    def is_pooled(self) -> bool:
        """Whether a transaction pooler was seen, behind which the server may change at any time."""
        return self._seen.is_pooled

    def guarded_by(self, guard: WorkGuard) -> Database:
        """Returns the same pool with a guard around all work. Only the original is closed."""
        guarded = copy.copy(self)
        guarded._guard = guard
        return guarded

    async def __aexit__(self, *exc_info: object) -> None:
        """Ends the detached work and the abandoned commits, and closes all connections."""
        self._lifetime.is_over = True
        await self._detached.close()
        self._pool.close()
        await self._commits.close()
        self._kept.give_back_all()
        await self._returns.drain(_RETURN_S)  # releases whose callers were cancelled
        await self.engine.dispose()

    async def ping(self) -> None:
        """Makes one round trip; raises the usual errors."""

        await self.rows(text("SELECT 1"))

    async def probe(self) -> None:
        """Checks that the database responds, unless it has just answered another statement.

        If the last login was refused, this also tries to log in again.
        """
        if self.connector.login_refusal():
            await self.connector.try_login()
        if time.monotonic() - self._seen.answered_s >= _JUST_NOW_S:
            await self.ping()

    async def notify(self, channel: str, payload: str) -> None:
        """Sends a notification, outside any transaction."""

        values = {"channel": channel, "payload": payload}
        await self.read(lambda connection: _NOTIFY.rows(connection, values))

    async def rows(
        self, query: Executable, values: _Values | None = None
    ) -> Sequence[Row[*tuple[Any, ...]]]:
        """Runs one query as `read` does, and returns its rows."""
        return (await self.read(lambda connection: connection.execute(query, values))).all()

    async def fetch[R: tuple[object, ...]](
        self, query: Query[R], values: _Values | None = None
    ) -> list[R]:
        """Runs one query as `read` does, and returns its rows with named and typed fields."""
        return await self.read(lambda connection: query.rows(connection, values))

    async def scalar(self, query: Executable, values: _Values | None = None) -> Any:
        """Runs one query as `read` does, and returns its first value; None without rows."""
        return await self.read(lambda connection: connection.scalar(query, values))

    async def execute(self, statement: Executable, values: _Values | None = None) -> int:
        """Runs one statement as `write` does, and returns the number of rows that it changed."""
        return (await self.write(lambda connection: connection.execute(statement, values))).rowcount

    async def read[T](self, work: Work[T]) -> T:
        """Runs queries, each on its own snapshot, without the cost of a transaction."""
        return await self._run(work)

    async def snapshot[T](self, work: Work[T]) -> T:
        """Runs queries that all see the same committed state."""
        return await self._run(work, transaction=_SNAPSHOT)

    async def write[T](self, work: Work[T]) -> T:
        """Runs a transaction; `work` may be run again from its beginning and must only touch the connection."""
        return await self._run(work, transaction=_WRITE)

    async def write_contended[T](self, work: Work[T]) -> T:
        """Runs a transaction that locks a much-used row.

        Callers queue without a connection, so a burst cannot exhaust the pool.
        """
        async with AsyncExitStack() as slot:
            try:
                async with asyncio.timeout(
                    self.options.pool_wait_s + self.options.lock_timeout_ms / 1000
                ):
                    await slot.enter_async_context(self._contended)
            except TimeoutError as error:
                raise self._unavailable("too many changes are waiting for the database") from error
            return await self.write(work)

    async def write_once[T](self, work: Work[T]) -> T:
        """Runs one autocommit write. It is not retried if the response is lost."""
        return await self._run(work, commits=True)

    def detach[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts work in a task that may outlive its caller. Await it through `asyncio.shield`.

        Under overload, work can take longer than its caller's deadline. If it were cancelled with
        the caller, every retry would start it again, and it would never finish. The task has its
        own deadline of six statement timeouts, and also ends when the database is closed.
        """

        async def bounded() -> T:
            async with self.deadline(statements=_DETACHED_TIMEOUTS):
                return await work

        return self._detached.start(bounded(), if_cancelled=work.close)

    @asynccontextmanager
    async def deadline(self, *, statements: int) -> AsyncIterator[None]:
        """Limits the enclosed work to `statements` times the statement timeout.

        The limit is enforced in this process, because a stalled server or proxy would not enforce
        it.

        Raises:
            RemoteStorageUnavailableError: The time is up.
        """
        try:
            async with asyncio.timeout(statements * self.options.statement_timeout_ms / 1000):
                yield
        except TimeoutError as error:
            raise self._unavailable("the database is too slow") from error

    def _run[T](
        self, work: Work[T], *, transaction: Mapping[str, Any] | None = None, commits: bool = False
    ) -> Awaitable[T]:
        """Runs work with retries, inside the guard if there is one.

        `transaction` has the transaction's options; None means autocommit. `commits` marks
        autocommit work that writes.
        """
        run = partial(self._repeat, work, transaction=transaction, commits=commits)
        if self._guard is None:
            return run()
        return self._guard(run, is_change=commits or transaction is _WRITE)

    async def _repeat[T](
        self, work: Work[T], *, transaction: Mapping[str, Any] | None, commits: bool
    ) -> T:
        """Attempts work until it succeeds, fails in a way that cannot be repeated, or runs out of attempts."""
        attempt = 0
        while True:
            attempt += 1
            try:
                result = await self._attempt(work, transaction=transaction, commits=commits)
            except AssertionError as error:
                # psycopg raises this in place of a cancellation that arrives as it enters pipeline mode.
                if isinstance(error.__context__, asyncio.CancelledError):
                    raise error.__context__ from None
                raise
            except _RepeatableError as error:
                if attempt >= self.options.attempts:
                    raise error.final from error
                logger.info("transaction_repeated", attempt=attempt, error=error.final.message)
                await asyncio.sleep(_BACKOFF.delay_s(attempt))
            else:
                self._seen.answered_s = time.monotonic()
                return result

    async def _attempt[T](
        self, work: Work[T], *, transaction: Mapping[str, Any] | None, commits: bool
    ) -> T:
        """Runs work once on a connection from the pool, commits it, and translates its errors.

        There are four kinds of work:

        - `read`: `transaction` is None, which means autocommit.
        - `write_once`: the same, but the work writes, which `commits` says.
        - `snapshot`: `transaction` is `_SNAPSHOT`.
        - `write`: `transaction` is `_WRITE`.

        Behind a pooler, the first two run in a transaction too. Commits of writes are shielded from
        cancellation.

        Raises:
            _RepeatableError: The attempt had no effect, and may be repeated. Once a commit may have
                been sent, an outage raises a final error instead, because the outcome is unknown.
        """
        may_have_committed = False
        try:
            async with AsyncExitStack() as stack:
                with self._pool.wait():
                    await self._take_share(stack)
                    # Lets `_release` tell whether a connection broke or was opened meanwhile.
                    pool_changes = self._seen.changes
                    connection = self._kept.take() or await self._connected()
                stack.push_async_callback(self._release, connection, pool_changes)
                pooled = is_pooled(connection)
                if pooled or transaction is not None:
                    await self._begin(connection, transaction or _WRITE)
                may_have_committed = commits
                async with _discarded_if_read_only(connection):
                    if commits and not pooled:
                        # In autocommit mode the work is itself the commit, so all of it is shielded.
                        checked = self._unless_replaced(work, connection)
                        return await self._commits.run(checked, connection, stack)
                    result = await self._unless_replaced(work, connection)
                    if commits or transaction is _WRITE:  # a write in a transaction
                        may_have_committed = True
                        await self._commits.run(connection.commit(), connection, stack)
                        await self._check_server(connection)
                    elif pooled or transaction is not None:  # a read in a transaction
                        may_have_committed = transaction is not None
                        await connection.commit()
                    return result
        except _FormerPrimaryError as error:
            unavailable = self._unavailable(f"the database is unavailable: {error}")
            raise (unavailable if may_have_committed else _RepeatableError(unavailable)) from error
        except PoolTimeoutError as error:
            raise self._unavailable("every database connection is in use") from error
        except DBAPIError as error:
            raise self._translated(error, committing=may_have_committed) from error
        except OSError as error:
            raise self._unavailable(f"the database cannot be reached: {error}") from error

    async def _begin(self, connection: AsyncConnection, transaction: Mapping[str, Any]) -> None:
        """Prepares a connection for a transaction with the given options.

        Behind a pooler even a single statement needs a transaction, which sets the timeouts and
        finds out which server it has reached. The connection is discarded if that server is not the
        primary.
        """
        await _make_transactional(connection, transaction)
        if is_pooled(connection):
            self._seen.is_pooled = True
            if not await connection.run_sync(apply_local_settings):
                await _discard(connection, NOT_PRIMARY)
            self._seen.reach(server_run_of(connection.info))

    async def _unless_replaced[T](self, work: Work[T], connection: AsyncConnection) -> T:
        """Runs work, and then checks that its server is still the primary.

        If the server is not, `_FormerPrimaryError` is raised in place of the work's result or its
        `AquiferError`, because either may reflect outdated data.
        """
        try:
            result = await work(connection)
        except AquiferError:
            await self._check_server(connection)
            raise
        await self._check_server(connection)
        return result

    async def _check_server(self, connection: AsyncConnection) -> None:
        """Discards the connection and raises if its server has turned read-only or was replaced."""
        if connection.invalidated:
            return
        if not is_pooled(connection) and has_turned_read_only(connection):
            await _discard(connection, NOT_PRIMARY)
        if server_run_of(connection.info) != self._seen.server_run:
            await _discard(connection, "another server has taken over")
        self._seen.answers += 1

    def _refuse_former_server(
        self, _driver: object, entry: ConnectionPoolEntry, _proxy: object
    ) -> None:
        """Makes the pool replace a connection to a former server run when it is checked out."""
        if server_run_of(entry.info) != self._seen.server_run:
            raise DisconnectionError

    async def _take_share(self, release: AsyncExitStack) -> None:
        """Waits for a slot in this object's share of the pool, and adds the slot's return to `release`.

        The pool has shares only if some connections are reserved: one share for those, and one for
        the rest.
        """
        if self._share is None:
            return
        try:
            # A timeout is set up only if the caller will have to wait.
            is_full = self._share.locked()
            async with asyncio.timeout(self.options.pool_wait_s) if is_full else nullcontext():
                await self._share.acquire()
        except TimeoutError:
            raise PoolTimeoutError from None
        release.callback(self._share.release)

    async def _connected(self) -> AsyncConnection:
        """Checks a connection out of the pool, and leaves no socket open if that is interrupted."""
        try:
            return await self.engine.connect()
        except asyncio.CancelledError as cancelled:
            # Traceback frames would keep a half-open socket alive, and the server waiting, until collected.
            raise cancelled.with_traceback(None) from None
        finally:
            # SQLAlchemy drops a connection unclosed if its preparation is interrupted.
            if (dropped := self._lifetime.preparing.pop(asyncio.current_task(), None)) is not None:
                await dropped.close()

    def _opening(self, adapted: Any, _entry: object) -> None:
        self._lifetime.preparing[asyncio.current_task()] = adapted.driver_connection

    def _opened(self, _adapted: object, entry: ConnectionPoolEntry) -> None:
        del self._lifetime.preparing[asyncio.current_task()]
        self._seen.reach(server_run_of(entry.info))
        self._seen.connections_opened += 1

    def _distrust_connections(self, *_connection: object) -> None:
        self._seen.changes += 1
        self._kept.give_back_all()

    async def _release(self, connection: AsyncConnection, changes_before: int) -> None:
        """Gives up a connection, even if the caller is cancelled, so that it does not leak.

        The connection is kept briefly for the next statement if that is safe, and otherwise returns
        to the pool. It is not kept if any connection has broken or was opened since the count
        `changes_before`.
        """
        may_keep = (
            # Without shares, callers wait in the pool, where a kept connection would block them.
            self._share is not None
            and not self._lifetime.is_over
            and not self._seen.is_pooled
            and changes_before == self._seen.changes
        )
        if may_keep and self._kept.keep(connection):
            return
        await shielded(self._start_release(connection))

    def _start_release(self, connection: AsyncConnection) -> asyncio.Task[None]:
        return self._returns.start(_close(connection, self._lifetime))

    def _translated(self, error: DBAPIError, *, committing: bool) -> Exception:
        """Returns the error to raise for a driver's error; a `_RepeatableError` if a retry is safe.

        `committing` says that the work may have been committed. An unknown error is returned
        unchanged.
        """
        sqlstate: str | None = getattr(error.orig, "sqlstate", None)
        if sqlstate in _CONFLICT:
            return _RepeatableError(
                ConcurrentUpdateError(
                    "the transaction failed repeatedly with conflicts",
                    retry_after_ms=self.options.retry_after_ms,
                )
            )
        if sqlstate in _SCHEMA:
            return PreconditionError(
                (
                    f"the database schema does not fit this service: {describe(error.orig)}; if "
                    "the database was lost or emptied, restart this service and follow "
                    "docs/operate/recovery.md"
                ),
                reason=ErrorReason.SCHEMA_MISMATCH,
            )
        if sqlstate in _UNSTORABLE or (sqlstate is None and isinstance(error, DataError)):
            return InvalidRequestError(
                f"the request contains text that the database cannot store: {error.orig}"
            )
        if sqlstate in _BUSY | _SETUP:
            problem = "is too slow" if sqlstate in _BUSY else "rejected a statement"
            return self._unavailable(f"the database {problem}: {describe(error.orig)}")
        if not _is_outage(error, sqlstate):
            return error
        unavailable = self._unavailable(f"the database is unavailable: {describe(error.orig)}")
        # The outcome of a lost COMMIT is unknown: the caller retries idempotently.
        is_outcome_unknown = committing and sqlstate != _READ_ONLY
        return unavailable if is_outcome_unknown else _RepeatableError(unavailable)

    def _unavailable(self, message: str) -> RemoteStorageUnavailableError:
        self._seen.answered_s = -inf
        return RemoteStorageUnavailableError(
            message,
            reason=ErrorReason.DATABASE_UNAVAILABLE,
            retry_after_ms=self.options.retry_after_ms,
        )


async def _close(connection: AsyncConnection, lifetime: _Lifetime) -> None:
    """Returns a connection to the pool, or closes it if it must not be reused.

    A connection is not reused if the `Database` is being closed, if the driver has closed the
    connection, or if it was left in pipeline mode, where its queries would seem to find no rows.
    """
    assert connection.sync_connection is not None
    if not connection.invalidated:
        driver: Any = connection.sync_connection.connection.driver_connection
        if lifetime.is_over or driver.closed or driver.pgconn.pipeline_status != PipelineStatus.OFF:
            await connection.invalidate()
    # `close` rolls back any open transaction, which can fail. That error is ignored: it would hide
    # the caller's cancellation, and the cancelled work would then be retried.
    with suppress(DBAPIError):
        await connection.close()


async def _make_transactional(connection: AsyncConnection, transaction: Mapping[str, Any]) -> None:
    """Takes a connection out of autocommit mode until it is returned to the pool.

    If the switch is interrupted, the connection is discarded, because callers that rely on
    autocommit would otherwise reuse it. The engine could make the switch during checkout, but a
    caller that is cancelled then never receives the connection, and so cannot discard it.
    """
    try:
        await connection.execution_options(**transaction)
    except BaseException:
        await connection.invalidate()
        raise


@asynccontextmanager
async def _discarded_if_read_only(connection: AsyncConnection) -> AsyncIterator[None]:
    """Closes a connection to a demoted primary, which the pool would otherwise keep reusing."""
    try:
        yield
    except DBAPIError as error:
        if getattr(error.orig, "sqlstate", None) == _READ_ONLY:
            await connection.invalidate(error)
        raise


async def _discard(connection: AsyncConnection, cause: str) -> NoReturn:
    await connection.invalidate()
    raise _FormerPrimaryError(cause)


class _FormerPrimaryError(Exception):
    """An attempt ran on a server that is no longer the primary."""


class _RepeatableError(Exception):
    """An attempt that had no effect; `final` is what the caller sees when attempts run out."""

    def __init__(self, final: AquiferError) -> None:
        super().__init__(final.message)
        self.final = final


def _is_outage(error: DBAPIError, state: str | None) -> bool:
    if error.connection_invalidated or state == _READ_ONLY:
        return True
    if state is None:
        return isinstance(error, OperationalError | InterfaceError)
    return state.startswith(_OUTAGE_CLASSES)
