"""Reads many small objects on the event loop, at a fraction of the CPU time that minio, urllib3 and a thread take for each."""

import asyncio
import re
import ssl
import time
from typing import Final
from urllib.parse import SplitResult

from aquifer_storage.adapters.long_keys import split_key
from aquifer_storage.adapters.s3.client import S3Options, trusted_cas
from aquifer_storage.adapters.s3.store import S3ObjectStore

_MAX_BYTES: Final = 1024**2
_TIMEOUT_S: Final = 5.0
_PAUSE_S: Final = 2.0
_CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d{1,9}) *\r\n")
_UNUSUAL_HEADERS: Final = (b"\r\ntransfer-encoding:", b"\r\ncontent-encoding:")

_Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class _UnusualResponseError(Exception):
    """The response is not a whole small object of known length."""


class S3BulkReader(S3ObjectStore):
    """A store whose reads of whole objects take a shortcut.

    The shortcut understands only a plain 200. After anything else the read is repeated in the usual way, which has the error
    handling, and so are all others for a while, so that its limits protect an overloaded store.
    """

    def __init__(self, options: S3Options) -> None:
        super().__init__(options)
        self._turns = asyncio.Semaphore(options.connections)
        self._idle: list[_Connection] = []
        self._tls: ssl.SSLContext | None = None
        self._paused_until_s = 0.0

    async def get(self, key: str, position: int = 0, length_bytes: int | None = None) -> bytes:
        async with self._turns:
            is_plain = not position and length_bytes is None and split_key(key) == key
            if is_plain and time.monotonic() >= self._paused_until_s:
                try:
                    return await self._get_directly(key)
                except (OSError, EOFError, asyncio.LimitOverrunError, _UnusualResponseError):
                    self._paused_until_s = time.monotonic() + _PAUSE_S
                    self._close_idle()
            return await super().get(key, position, length_bytes)

    async def close(self) -> None:
        self._close_idle()
        await super().close()

    async def _get_directly(self, key: str) -> bytes:
        if (credentials := self._client.credentials()) is None:
            raise _UnusualResponseError
        url, request = self._client.signed_get(key, credentials)
        with self.totals.record("get_object", key) as record:
            async with asyncio.timeout(_TIMEOUT_S):
                reader, writer = self._idle.pop() if self._idle else await self._connect(url)
                is_reusable = False
                try:
                    writer.write(request)
                    head = (await reader.readuntil(b"\r\n\r\n")).lower()
                    data = await reader.readexactly(_body_bytes(head))
                    is_reusable = b"\r\nconnection: close" not in head
                finally:
                    if is_reusable:
                        self._idle.append((reader, writer))
                    else:
                        writer.transport.abort()
            record.received(len(data))
        return data

    async def _connect(self, url: SplitResult) -> _Connection:
        if url.scheme == "https" and self._tls is None:
            self._tls = trusted_cas(self._options).context()
        port = url.port or (443 if self._tls else 80)
        return await asyncio.open_connection(url.hostname, port, ssl=self._tls)

    def _close_idle(self) -> None:
        while self._idle:
            _, writer = self._idle.pop()
            writer.transport.abort()


def _body_bytes(head: bytes) -> int:
    length = _CONTENT_LENGTH.search(head)
    is_plain = head.startswith(b"http/1.1 200 ") and not any(map(head.count, _UNUSUAL_HEADERS))
    if not is_plain or length is None or int(length[1]) > _MAX_BYTES:
        raise _UnusualResponseError
    return int(length[1])
