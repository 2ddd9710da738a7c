"""Reports a process's readiness over plain HTTP, because the kubelet's gRPC probe does not support TLS."""

import asyncio
import os
import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, cast

from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.escaping import shortened

VARIABLE: Final = "AQUIFER_READINESS_LISTEN"
"""The same for every program. It has no service's prefix, so that the images can set it."""

_MAX_CONNECTIONS: Final = 32
_MAX_CONNECTION_S: Final = 10.0
_MAX_PORT: Final = 65_535
_WILDCARDS: Final = ("", "0.0.0.0", "::")
_STATUSES: Final = {True: b"200 OK", False: b"503 Service Unavailable"}

_Connections = dict[asyncio.Transport, asyncio.TimerHandle]


class _Answer(asyncio.Protocol):
    """Answers the first bytes of any request, and keeps none of them."""

    def __init__(self, is_ready: Callable[[], bool], connections: _Connections) -> None:
        self._is_ready = is_ready
        self._connections = connections
        self._has_answered = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if len(self._connections) >= _MAX_CONNECTIONS:
            # The oldest connection is closed, so that idle connections cannot keep a probe out.
            oldest = next(iter(self._connections))
            self._connections.pop(oldest).cancel()
            oldest.abort()
        timer = asyncio.get_running_loop().call_later(_MAX_CONNECTION_S, self._transport.abort)
        self._connections[self._transport] = timer

    def data_received(self, data: bytes) -> None:
        if not self._has_answered:
            self._has_answered = True
            head = b"HTTP/1.1 %s\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            self._transport.write(head % _STATUSES[self._is_ready()])
            # Closing before the rest of the request has arrived would reset the connection.
            self._transport.write_eof()

    def connection_lost(self, exc: Exception | None) -> None:
        if timer := self._connections.pop(self._transport, None):
            timer.cancel()


@asynccontextmanager
async def reporting_readiness(is_ready: Callable[[], bool]) -> AsyncIterator[None]:
    """Serves HTTP 200 while `is_ready()` and 503 otherwise, for the duration of the block.

    It listens at the address in the environment variable `VARIABLE`, and does nothing if that is
    not set. The workers of a program share the port.

    Raises:
        InvalidConfigurationError: The address is malformed, or cannot be listened on.
    """
    if not (listen := os.environ.get(VARIABLE, "")):
        yield
        return
    connections: _Connections = {}
    host, colon, port = listen.rpartition(":")
    if not (colon and re.fullmatch("[0-9]{1,5}", port) and 0 < int(port) <= _MAX_PORT):
        raise _invalid(listen, "is not HOST:PORT; correct it")
    try:
        server = await asyncio.get_running_loop().create_server(
            lambda: _Answer(is_ready, connections),
            None if (host := host.strip("[]")) in _WILDCARDS else host,
            int(port),
            reuse_port=True,
        )
    except (OSError, UnicodeError) as error:
        raise _invalid(
            listen, "cannot be listened on; choose a free address of this host"
        ) from error
    try:
        yield
    finally:
        server.close()
        for transport in list(connections):
            transport.abort()


def _invalid(listen: str, problem: str) -> InvalidConfigurationError:
    return InvalidConfigurationError(
        f"{VARIABLE}={shortened(listen)} {problem}, or leave it empty", metadata={"key": VARIABLE}
    )
