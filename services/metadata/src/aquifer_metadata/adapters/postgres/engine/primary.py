"""Connects to the primary among the hosts of a DSN and the addresses of their names."""

import asyncio
from typing import Any, Final

import psycopg
from aquifer_rpc.process.silent_peers import FailedAddresses
from psycopg.conninfo import conninfo_attempts_async

_FAILED: Final = FailedAddresses(remember_s=24 * 3600.0)


async def connect_to_primary(**parameters: Any) -> psycopg.AsyncConnection[Any]:
    """Opens a connection with psycopg's arguments. Of several addresses, it skips read-only ones and tries failed ones last.

    Raises:
        psycopg.OperationalError: No address accepted it.
    """
    attempts: dict[object, dict[str, Any]] = {
        (attempt.get("host"), attempt.get("hostaddr"), attempt.get("port")): attempt
        for attempt in await conninfo_attempts_async(parameters)
    }
    defaults: dict[str, Any] = {"target_session_attrs": "read-write"} if len(attempts) > 1 else {}
    failures = []
    for address in _FAILED.ordered(attempts):
        try:
            with _FAILED.attempt(address):
                return await psycopg.AsyncConnection.connect(**defaults | attempts[address])
        except asyncio.CancelledError as cancelled:
            # Frames in a traceback would keep the socket open, and the server waiting for a response, until they are collected.
            raise cancelled.with_traceback(None) from None
        except psycopg.OperationalError as error:
            if len(attempts) == 1:
                raise
            failures.append(f"{attempts[address].get('host')}: {error}")
    raise psycopg.OperationalError("; ".join(failures))
