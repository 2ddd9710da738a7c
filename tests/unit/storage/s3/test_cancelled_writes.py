"""A cancelled PUT stops sending, unless the store could then write the object after its caller has cleaned up."""

import asyncio
import socket
from contextlib import suppress

import pytest
from aquifer_storage.adapters.hedged_writes import HedgedWrites
from aquifer_storage.adapters.s3.client import S3Options
from aquifer_storage.adapters.s3.store import S3ObjectStore


class NarrowLink:
    """A store that receives only when the test says so."""

    def __init__(self, listener):
        self._listener, self._loop = listener, asyncio.get_running_loop()
        self.connection = None
        self.received_bytes = 0

    async def accept(self):
        self.connection, _ = await self._loop.sock_accept(self._listener)
        await self.receive(2000)

    async def receive(self, until_bytes=float("inf")):
        with suppress(ConnectionResetError):
            while self.received_bytes < until_bytes:
                if not (data := await self._loop.sock_recv(self.connection, 1 << 16)):
                    return
                self.received_bytes += len(data)


@pytest.fixture
async def linked():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 14)
        listener.setblocking(False)
        options = S3Options(
            endpoint=f"127.0.0.1:{listener.getsockname()[1]}",
            bucket="bucket",
            access_key="a",
            secret_key="s",
            read_timeout_s=3600,
        )
        store, link = S3ObjectStore(options), NarrowLink(listener)
        # As after a first write, so that small ones are direct.
        store._client._proved_crc32c = True
        try:
            yield store, link
        finally:
            if link.connection is not None:
                link.connection.close()
            await store.close()


@pytest.mark.parametrize("size_bytes", [200_000, 400_000, 16 << 20])
async def test_a_wal_file_stops_at_once_even_in_the_kernels_buffer(linked, size_bytes):
    store, link = linked
    writes = HedgedWrites(store, 0)
    writing = asyncio.create_task(writes.create("key", bytes(size_bytes)))
    await link.accept()
    writing.cancel()
    await asyncio.wait([writing])
    await link.receive()
    assert writing.cancelled()
    assert link.received_bytes < size_bytes / 2
    assert store.totals.requests == {"put_object": 1}


async def test_any_write_stops_between_two_pieces(linked):
    store, link = linked
    writing = asyncio.create_task(store.put("key", bytes(32 << 20)))
    await link.accept()
    writing.cancel()
    # Its thread may be waiting for room for one more piece.
    await asyncio.wait([writing], timeout=0.1)
    await link.receive()
    await asyncio.wait([writing])
    assert writing.cancelled()
    assert link.received_bytes < 16 << 20


@pytest.mark.parametrize("size_bytes", [100_000, 400_000], ids=["direct", "in a thread"])
async def test_a_write_that_the_store_has_in_full_is_awaited_but_not_repeated(linked, size_bytes):
    store, link = linked
    writing = asyncio.create_task(store.create("key", bytes(size_bytes)))
    await link.accept()
    await link.receive(size_bytes)
    writing.cancel()
    assert (await asyncio.wait([writing], timeout=0.1))[1] == {writing}
    link.connection.close()
    await asyncio.wait([writing])
    assert writing.cancelled()
    assert store.totals.requests == {"put_object": 1}
