"""Makes small *direct* requests to S3 on the event loop, which saves most of their CPU time.

The *usual way* is a request through minio and urllib3 in a thread, which has the error handling and
the concurrency limits. This module understands only a plain 200, and 412. After any other outcome,
the caller repeats the request in the usual way. Direct requests are then *paused* for a while, so
that the concurrency limits protect an overloaded store.

aiohttp would take up to twice the CPU time. These are microseconds of `time.process_time` per
request, with minio's signer in each case. Each is the median of five rounds of 1,000 requests,
eight at a time, to the embedded S3 server without TLS (uvloop, AMD EPYC, Python 3.11):

    Client                    GET of 2 KiB   PUT of 16 KiB
    this module                        164             280
    aiohttp 3.14                       271             558
    the usual way (a thread)         1,221           1,334
"""

import asyncio
import re
import socket
import time
from contextlib import suppress
from typing import Any, Final, NamedTuple
from urllib.parse import SplitResult

from aquifer_rpc.process.silent_peers import end_when_silent

from aquifer_storage.adapters.interruption import discard_unsent
from aquifer_storage.adapters.s3.client import S3Options, trusted_cas
from aquifer_storage.adapters.s3.connections import FAILED_ADDRESSES, connection_attempts
from aquifer_storage.adapters.s3.errors import PreconditionFailedByStoreError
from aquifer_storage.adapters.s3.trusted_cas import TrustedCas

_MAX_BYTES: Final = 1024**2
_TIMEOUT_S: Final = 5.0
_PAUSE_S: Final = 2.0
_CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d{1,9}) *\r\n", re.IGNORECASE)
_UNUSUAL_HEADERS: Final = re.compile(rb"\r\n(transfer|content)-encoding:", re.IGNORECASE)
_CLOSES: Final = re.compile(rb"\r\nconnection: *close", re.IGNORECASE)

_Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class UnusualResponseError(Exception):
    """There was no response, or it was not a small 200 of known length. The request may have taken effect."""


class Response(NamedTuple):
    """A response with status 200. `head` has the status line and the headers."""

    head: bytes
    body: bytes

    def header(self, name: str) -> str | None:
        """Returns the value of a header, given its name in lower case."""
        for line in self.head.decode("latin-1").split("\r\n"):
            found, _, value = line.partition(":")
            if found.lower() == name:
                return value.strip()
        return None


class DirectRequests:
    """A pool of connections for direct requests to one bucket. The caller limits how many are in use."""

    def __init__(self, options: S3Options) -> None:
        self._options = options
        self._idle: list[_Connection] = []
        self._trust: TrustedCas | None = None
        self._paused_until_s = 0.0

    @property
    def is_paused(self) -> bool:
        """Whether requests should take the usual way."""
        return time.monotonic() < self._paused_until_s

    def pause(self) -> None:
        """Sends requests the usual way for a while."""
        self._paused_until_s = time.monotonic() + _PAUSE_S
        self.close()

    async def send(self, url: SplitResult, request: bytes) -> Response:
        """Sends a signed request once.

        Raises:
            PreconditionFailedByStoreError: The response has status 412.
            UnusualResponseError: The caller must repeat the request in the usual way.
        """
        try:
            async with asyncio.timeout(min(_TIMEOUT_S, self._options.read_timeout_s)):
                return await self._exchange(self._take_idle() or await self._connect(url), request)
        except (OSError, EOFError, asyncio.LimitOverrunError, UnusualResponseError) as error:
            self.pause()
            raise UnusualResponseError(str(error) or type(error).__name__) from error

    def close(self) -> None:
        """Closes the idle connections."""
        while self._idle:
            _, writer = self._idle.pop()
            writer.transport.abort()

    async def _exchange(self, connection: _Connection, request: bytes) -> Response:
        """Sends a request on a connection, and reads its response.

        The connection then becomes idle. It is reset instead if the store wants to close it, or if
        the exchange failed or was cancelled.
        """
        reader, writer = connection
        is_reusable = False
        try:
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            body = await reader.readexactly(_body_bytes(head))
            is_reusable = not _CLOSES.search(head)
        finally:
            if is_reusable:
                self._idle.append(connection)
            else:
                if not writer.is_closing():
                    discard_unsent(writer.get_extra_info("socket"))
                writer.transport.abort()
        return Response(head, body)

    def _take_idle(self) -> _Connection | None:
        while self._idle:
            reader, writer = self._idle.pop()
            if not (reader.at_eof() or writer.is_closing()):
                return reader, writer
            writer.transport.abort()
        return None

    async def _connect(self, url: SplitResult) -> _Connection:
        """Opens a connection to the first of the host's addresses that answers, with TLS for https."""
        tls: dict[str, Any] = {}
        if url.scheme == "https":
            self._trust = self._trust or trusted_cas(self._options)
            tls = {"ssl": self._trust.context(), "server_hostname": url.hostname}
        records = await asyncio.get_running_loop().getaddrinfo(
            url.hostname, url.port or (443 if tls else 80), type=socket.SOCK_STREAM
        )
        for address, timeout_s in connection_attempts(records, _TIMEOUT_S):
            with suppress(OSError), FAILED_ADDRESSES.attempt(address):
                async with asyncio.timeout(timeout_s):
                    reader, writer = await asyncio.open_connection(*address, **tls)
                end_when_silent(writer.get_extra_info("socket"))
                return reader, writer
        raise ConnectionError(f"cannot connect to {url.netloc}")


def _body_bytes(head: bytes) -> int:
    """Returns the length of the body that follows a response's head.

    Raises:
        PreconditionFailedByStoreError: The status is 412.
        UnusualResponseError: The response is not a 200 with a small, unencoded body of known
            length.
    """
    if head.startswith(b"HTTP/1.1 412 "):
        raise PreconditionFailedByStoreError("the condition of the request does not hold")
    length = _CONTENT_LENGTH.search(head)
    is_plain = head.startswith(b"HTTP/1.1 200 ") and not _UNUSUAL_HEADERS.search(head)
    if not is_plain or length is None or int(length[1]) > _MAX_BYTES:
        raise UnusualResponseError(head.partition(b"\r\n")[0].decode("latin-1")[:80])
    return int(length[1])
