"""Requests to a running cluster: one line of JSON each way, over a socket in its folder that only the owner can use."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, chdir, closing, suppress
from pathlib import Path
from typing import Any, Final

from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError, PreconditionError, UnavailableError

from aquifer_standalone.instructions import restart_advice

Message = dict[str, Any]

# Socket paths are limited to about 100 bytes, so both sides use the bare name from inside the folder.
_SOCKET: Final = "control.sock"
_REQUEST_S: Final = 10.0
_RESPONSE_S: Final = 300.0


@asynccontextmanager
async def serving_requests(
    data_dir: Path, handle: Callable[[Message], Awaitable[Message]]
) -> AsyncIterator[None]:
    """Serves control requests with `handle`, one at a time, while the context is open.

    Leaving the context cancels the request in progress. The caller must hold the data folder's
    lock.
    """
    turn = asyncio.Lock()
    connections = TaskOwner()

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            try:
                request = json.loads(await asyncio.wait_for(reader.readline(), _REQUEST_S))
                async with turn:
                    response = await handle(request)
            except (AquiferError, OSError, ValueError) as error:
                response = {"error": str(error)}
            writer.write(json.dumps(response).encode() + b"\n")
            await writer.drain()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.start(respond(reader, writer))

    server = await asyncio.start_unix_server(accept, sock=_bound(data_dir))
    try:
        yield
    finally:
        server.close()
        await connections.cancel()
        (data_dir / _SOCKET).unlink(missing_ok=True)


def send_request(data_dir: Path, request: Message) -> Message:
    """Sends a request to the folder's running cluster, and blocks until it can return the response.

    Raises:
        PreconditionError: the cluster refused the request, or takes no requests.
        UnavailableError: the cluster ended or did not answer.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_RESPONSE_S)
        try:
            with chdir(data_dir):
                connection.connect(_SOCKET)
        except FileNotFoundError, ConnectionRefusedError:
            raise PreconditionError(
                f"the cluster on {data_dir} takes no requests, as while it stops; {restart_advice(data_dir)}"
            ) from None
        connection.sendall(json.dumps(request).encode() + b"\n")
        line = b""
        with connection.makefile("rb") as responses, suppress(TimeoutError, ConnectionError):
            line = responses.readline()
    if not line:
        raise UnavailableError(f"the cluster did not answer; see {data_dir / 'standalone.log'}")
    response: Message = json.loads(line)
    if "error" in response:
        raise PreconditionError(response["error"])
    return response


def _bound(data_dir: Path) -> socket.socket:
    """Binds the socket and restricts it to its owner.

    Nobody can connect between those two steps, because the socket is not listening yet.
    """
    (data_dir / _SOCKET).unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    with chdir(data_dir):
        listener.bind(_SOCKET)
    (data_dir / _SOCKET).chmod(0o600)
    return listener
