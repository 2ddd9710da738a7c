"""Tests a pooled connection before it is used, when it has been idle or the pool has changed.

SQLAlchemy's own pre-ping would add a round trip to every lookup. A connection used a moment ago is taken on
trust: if it is broken after all, the transaction is repeated on another one.
"""

import time
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Engine
from sqlalchemy.engine.interfaces import DBAPIConnection
from sqlalchemy.exc import DisconnectionError
from sqlalchemy.pool import ConnectionPoolEntry

_TRUSTED_S = 1.0
_USED_AT = "aquifer_used_at_s"
_CHANGES_SEEN = "aquifer_changes_seen"


def ping_idle_connections(engine: Engine) -> None:
    """Makes the pool ping a doubtful connection before it hands it out.

    A connection is doubtful if it has been idle for a second, or if another one has broken or was
    opened since its last checkout. Connections usually break together, and a single-statement write
    cannot be repeated on another connection.
    """
    changes = 0  # counts the connections that have broken or were opened

    def changed(*_: object) -> None:
        nonlocal changes
        changes += 1

    def checkout(connection: DBAPIConnection, entry: ConnectionPoolEntry, proxy: Any) -> None:
        used_at_s = entry.info.get(_USED_AT)
        has_pool_changed = entry.info.get(_CHANGES_SEEN) != changes
        entry.info[_CHANGES_SEEN] = changes
        # A connection that was never checked in is new, and needs no test.
        if used_at_s is None:
            return
        is_doubtful = has_pool_changed or time.monotonic() - used_at_s >= _TRUSTED_S
        if not is_doubtful:
            return
        try:
            engine.dialect.do_ping(connection)
        except engine.dialect.loaded_dbapi.Error as error:
            raise DisconnectionError from error  # makes the pool replace the connection

    def checkin(connection: DBAPIConnection | None, entry: ConnectionPoolEntry) -> None:
        entry.info[_USED_AT] = time.monotonic()

    event.listen(engine, "invalidate", changed)
    event.listen(engine, "connect", changed)
    event.listen(engine, "checkout", checkout)
    event.listen(engine, "checkin", checkin)
