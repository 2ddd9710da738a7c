"""Keeps connections out of the pool between statements that follow each other closely.

Taking a connection from SQLAlchemy's pool and returning it costs more than a prepared statement.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from psycopg.pq import TransactionStatus
from sqlalchemy.ext.asyncio import AsyncConnection

_IDLE: Final = int(TransactionStatus.IDLE)
_KEPT_S: Final = 0.2
"""Far below the time for which the pool trusts an idle connection."""


class KeptConnections:
    """The connections that have just run a `DriverStatement`.

    Every caller must try `take` before it waits for the pool.
    """

    def __init__(self, give_back: Callable[[AsyncConnection], object]) -> None:
        """`give_back` starts to return a connection to the pool."""
        self._give_back = give_back
        self._kept: dict[AsyncConnection, asyncio.TimerHandle] = {}

    def take(self) -> AsyncConnection | None:
        """Returns the connection that was used last, if any is kept."""
        if not self._kept:
            return None
        connection, timer = self._kept.popitem()
        timer.cancel()
        return connection

    def keep(self, connection: AsyncConnection) -> bool:
        """Keeps an idle autocommit connection for `_KEPT_S`, after which it returns to the pool.

        Returns False, and does not keep the connection, if it has state that only the pool resets.
        """
        used = connection.sync_connection
        if used is None or used.invalidated or used.in_transaction():
            return False
        driver: Any = used.connection.driver_connection
        is_idle = driver.pgconn.transaction_status == _IDLE and not driver.pgconn.pipeline_status
        if not (driver.autocommit and is_idle):
            return False
        loop = asyncio.get_running_loop()
        self._kept[connection] = loop.call_later(_KEPT_S, self._expire, connection)
        return True

    def give_back_all(self) -> None:
        """Returns every connection to the pool, which tests them if another one has broken or was opened."""
        while (connection := self.take()) is not None:
            self._give_back(connection)

    def _expire(self, connection: AsyncConnection) -> None:
        del self._kept[connection]
        self._give_back(connection)
