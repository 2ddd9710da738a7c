"""Shields commits from cancellation.

A commit that waits for a synchronous standby is invisible to other sessions. Cancelling it ends the
wait but not the commit, which is then visible although a failover would lose it.
"""

import asyncio
import time
from collections.abc import Awaitable
from contextlib import AsyncExitStack, suppress
from typing import Any, Final

import psycopg
import structlog
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.runtime.recent_waits import RecentWaits
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.primary import Connector, disconnect

logger = structlog.get_logger(__name__)


_ASK_S: Final = 5.0
_WAITING_FOR_STANDBY: Final = """
SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'SyncRep')
"""


class Commits:
    """Finishes the commits whose callers were cancelled (*abandoned* commits).

    Each abandoned commit keeps its connection while PostgreSQL waits for a standby. The pool's size
    therefore bounds the sessions that a long outage leaves waiting.

    Attributes:
        waits: How long commits take.
    """

    def __init__(self, connector: Connector, *, timeout_s: float) -> None:
        """A commit loses its connection after `timeout_s`, unless it waits for a standby."""
        self._connector = connector
        self._timeout_s = timeout_s
        self._abandoned = TaskOwner()
        self.waits: Final = RecentWaits()

    async def run[T](
        self, commit: Awaitable[T], connection: AsyncConnection, release: AsyncExitStack
    ) -> T:
        """Awaits a commit, which continues in the background if the caller is cancelled.

        `release` has the callbacks that return the connection to the pool. After a cancellation
        they are taken from the caller, and run once the commit has ended.
        """

        async def committed() -> T:
            began_s = time.monotonic()
            try:
                return await commit
            finally:
                self.waits.note(time.monotonic() - began_s)

        running = asyncio.create_task(committed())
        try:
            return await shielded(running)
        except asyncio.CancelledError:
            self._abandoned.start(self._finish(running, connection, release.pop_all()))
            raise

    async def close(self) -> None:
        """Disconnects from abandoned commits; PostgreSQL completes them."""
        await asyncio.sleep(0)  # a task that is cancelled before it starts does not clean up
        await self._abandoned.cancel()

    async def _finish(
        self, running: asyncio.Task[Any], connection: AsyncConnection, release: AsyncExitStack
    ) -> None:
        """Waits for an abandoned commit, and then releases its connection.

        The wait ends after the timeout, unless some commit is waiting for a standby. If the commit
        is still running when the wait ends, the connection's socket is closed. That frees the
        connection without sending PostgreSQL a cancel request.
        """
        async with release:
            try:
                await asyncio.wait([running], timeout=self._timeout_s)
                while not running.done() and await self._waits_for_standby():
                    logger.warning(
                        "commit_waits_for_standby",
                        remedy="start a standby named in synchronous_standby_names",
                    )
                    await asyncio.wait([running], timeout=self._timeout_s)
            finally:
                if not running.done():
                    _disconnect(connection)
                await asyncio.gather(running, return_exceptions=True)

    async def _waits_for_standby(self) -> bool:
        """Whether any commit waits for a standby.

        Uses its own connection, because waiting commits may hold the whole pool.
        """
        with suppress(psycopg.Error, TimeoutError):
            async with asyncio.timeout(_ASK_S), await self._connector.connect() as own:
                return await (await own.execute(_WAITING_FOR_STANDBY)).fetchone() == (True,)
        return False


def _disconnect(connection: AsyncConnection) -> None:
    assert connection.sync_connection is not None
    with suppress(SQLAlchemyError):
        driver: Any = connection.sync_connection.connection.driver_connection
        disconnect(driver)
