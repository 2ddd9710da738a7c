"""Loopback proxies that measure the traffic passing through them."""

import asyncio
import re
import socket
from collections import Counter
from contextlib import closing, suppress
from typing import Final, Self

from aquifer_core.concurrency.task_owner import TaskOwner

from aquifer_standalone.ports import LOOPBACK

_CHUNK_BYTES: Final = 1024 * 1024
_OBJECT_REQUEST: Final = re.compile(rb"(GET|PUT|POST|HEAD|DELETE) /[^/ ]+/?(\S*) HTTP/1\.1\r\n")


class MeteredLink:
    """Forwards `address` to a loopback port while open. `size_bytes` counts both directions."""

    def __init__(self, target_port: int) -> None:
        self._target_port = target_port
        self._listener = socket.create_server((LOOPBACK, 0))
        self._connections = TaskOwner()
        self.address = f"{LOOPBACK}:{self._listener.getsockname()[1]}"
        self.size_bytes = 0

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(
            self._accept, sock=self._listener, limit=_CHUNK_BYTES
        )
        return self

    async def __aexit__(self, *_exc: object) -> None:
        self._server.close()
        await self._connections.cancel()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = self._connections.start(self._forward(reader, writer))
        connection.add_done_callback(lambda _: writer.close())

    async def _forward(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            responses, server = await asyncio.open_connection(
                LOOPBACK, self._target_port, limit=_CHUNK_BYTES
            )
            await asyncio.gather(self._pump(requests, server), self._pump(responses, client))

    async def _pump(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with closing(sink), suppress(OSError):
            while chunk := await source.read(_CHUNK_BYTES):
                await self._observe(chunk)
                sink.write(chunk)
                await sink.drain()

    async def _observe(self, chunk: bytes) -> None:
        self.size_bytes += len(chunk)


class StoreLink(MeteredLink):
    """A proxy to the object store that delays each S3 request by `delay_s`.

    It counts the requests for WAL files by HTTP method, and the PUTs of the journal's mirror. Clear
    `flowing` to stall all requests.
    """

    def __init__(self, target_port: int, delay_s: float) -> None:
        super().__init__(target_port)
        self._delay_s = delay_s
        self.wal_requests: Counter[str] = Counter()
        self.mirror_puts = 0
        self.flowing = asyncio.Event()
        self.flowing.set()

    async def _observe(self, chunk: bytes) -> None:
        """Counts the bytes of one read from a socket, before they are forwarded.

        If the bytes begin an S3 request, it also counts the request and delays it.
        """
        await super()._observe(chunk)
        # A client waits for each response before its next request, so a request always begins at
        # the start of a read.
        if request := _OBJECT_REQUEST.match(chunk):
            method, key = request.groups()
            if key.startswith(b"wal/"):
                self.wal_requests[method.decode()] += 1
            elif method == b"PUT" and key.startswith(b"_aquifer/journal/"):
                self.mirror_puts += 1
            await self.flowing.wait()
            await asyncio.sleep(self._delay_s)
