"""Connects to the primary among the hosts of a DSN and the addresses of their names.

Each server is asked itself. libpq's `target_session_attrs` believes what is announced at login, and
PgBouncer keeps announcing what its first server connection said.
"""

import asyncio
import os
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from math import inf
from typing import Any, Final

import psycopg
from aquifer_rpc.process.silent_peers import FailedAddresses
from psycopg.conninfo import conninfo_attempts_async, timeout_from_conninfo

from aquifer_metadata.adapters.postgres.engine.error_text import is_refused_login
from aquifer_metadata.adapters.postgres.engine.login import Login

IS_PRIMARY: Final = (
    "NOT pg_is_in_recovery() AND current_setting('default_transaction_read_only') = 'off'"
)
"""An SQL expression. A switchover by logical replication leaves the former primary running, but read-only."""
SERVER_RUN: Final = "extract(epoch FROM pg_postmaster_start_time())::text"
"""An SQL expression that differs between servers, and after a restart."""
NOT_PRIMARY: Final = "the server is a standby or read-only"

LOGIN_TRIAL_S: Final = 60.0

_REFUSAL_HOLDS_S: Final = 0.5
"""For this long after a refused login, further attempts fail without asking the server, which logs
each and may lock the role.
"""
_FAILED: Final = FailedAddresses(remember_s=24 * 3600.0)


class Connector:
    """Opens every connection of the service, and remembers whether the last login was refused.

    Attributes:
        parameters: The connection parameters for libpq.
    """

    def __init__(self, parameters: Mapping[str, Any], login: Login | None = None) -> None:
        """`login` supplies the password of each connection; without it, libpq finds one."""
        self.parameters = parameters
        self._login = login
        self._refusal: str | None = None
        self._refused_s = -inf

    def login_refusal(self) -> str | None:
        """Returns why the last attempt to connect failed, if its login was at fault."""
        return self._refusal

    async def try_login(self) -> None:
        """Brings `login_refusal` up to date.

        Call it every `LOGIN_TRIAL_S`, because open connections outlive a changed password.
        """
        with suppress(psycopg.OperationalError):
            await (await self.connect()).close()

    async def connect(self, **overrides: Any) -> psycopg.AsyncConnection[Any]:
        """Opens a connection to the primary. `overrides` are further arguments for psycopg.

        For a moment after a refused login, it fails with the same message without asking the
        server.

        Raises:
            psycopg.OperationalError: No address has a primary that accepted the connection.
        """
        if self._refusal and time.monotonic() - self._refused_s < _REFUSAL_HOLDS_S:
            raise psycopg.OperationalError(self._refusal)
        try:
            connection = await self._connect_to_any({**self.parameters, **overrides})
        except psycopg.OperationalError as error:
            self._refusal = " ".join(str(error).split()) if is_refused_login(error) else None
            self._refused_s = time.monotonic()
            raise
        self._refusal = None
        return connection

    async def _connect_to_any(self, parameters: dict[str, Any]) -> psycopg.AsyncConnection[Any]:
        """Tries each address of the DSN's hosts, and returns a connection to the first primary.

        Addresses that have failed before are tried last.
        """
        attempts: dict[object, dict[str, Any]] = {
            (attempt.get("host"), attempt.get("hostaddr"), attempt.get("port")): attempt
            for attempt in await conninfo_attempts_async(parameters)
        }
        failures = []
        for address in _FAILED.ordered(attempts):
            try:
                with _FAILED.attempt(address):
                    return await self._connect_to(attempts[address])
            except asyncio.CancelledError as cancelled:
                # Frames in a traceback would keep the socket open, and the server waiting for a
                # response, until they are collected.
                raise cancelled.with_traceback(None) from None
            except psycopg.OperationalError as error:
                if len(attempts) == 1:
                    raise
                failures.append(f"{attempts[address].get('host')}: {error}")
        raise psycopg.OperationalError("; ".join(failures))

    async def _connect_to(self, attempt: dict[str, Any]) -> psycopg.AsyncConnection[Any]:
        """Connects to the one address in `attempt`, and asks the server whether it is the primary.

        Raises:
            psycopg.OperationalError: The connection failed, or the server is not the primary.
        """
        timeout_s = timeout_from_conninfo(attempt)
        overrides: dict[str, Any] = {"target_session_attrs": "any", "autocommit": True}
        if self._login is not None:
            overrides["password"] = await self._login.password(attempt, timeout_s)
        connection = await psycopg.AsyncConnection.connect(**attempt | overrides)
        # The query needs its own timeout: a pooler accepts a login without a server, and then keeps
        # the query waiting.
        timer = asyncio.get_running_loop().call_later(timeout_s, disconnect, connection)
        try:
            cursor = await connection.execute(f"SELECT {IS_PRIMARY}", prepare=False)
            if await cursor.fetchone() != (True,):
                raise psycopg.OperationalError(NOT_PRIMARY)
            await connection.set_autocommit(attempt.get("autocommit", False))
        except BaseException:
            await connection.close()
            raise
        finally:
            timer.cancel()
        return connection


def disconnect(connection: psycopg.AsyncConnection[Any]) -> None:
    """Fails the statement in flight on this side only; cancelling its task would send PostgreSQL a cancel request."""
    with suppress(OSError, psycopg.Error), socket.socket(fileno=os.dup(connection.fileno())) as own:
        own.shutdown(socket.SHUT_RDWR)
