"""A connection on which one message takes longer than any patience, but bytes keep moving."""

import asyncio
import socket
from contextlib import AsyncExitStack, aclosing

import pytest
from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_core.errors import UnavailableError
from aquifer_rpc import keepalive
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_stream, call_unary, call_upload
from aquifer_rpc.settings import GrpcClientSettings, GrpcServerSettings
from fixtures import network
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from fixtures.storage.scripted_storage import ScriptedStorage, serving

pytestmark = pytest.mark.skipif(not hasattr(socket, "TCP_INFO"), reason="needs Linux")

PIECE = bytes(1 << 20)
CLIENT = GrpcClientSettings(
    deadline_s=3600, keepalive_time_s=3600, keepalive_timeout_s=3600, private_connection=True
)
SERVER = GrpcServerSettings(max_rpc_s=3600, keepalive_time_s=4, keepalive_timeout_s=10)


async def fetch(_request, _context):
    for _ in range(3):
        yield pb.FetchLogSegmentResponse(data=PIECE)


async def copy(requests, _context):
    async for _ in requests:
        pass
    return pb.CopyLogSegmentDataResponse()


async def describe(_request, _context):
    return pb.DescribeSegmentResponse()


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


@pytest.fixture
async def link(stack, monkeypatch):
    """The server's ping would time out within a second, so the client must give it no reason to send one."""
    monkeypatch.setattr(keepalive, "_TIMEOUTS_PER_PING", 0.1)
    monkeypatch.setattr(network, "_QUEUE_CHUNKS", 1)
    storage = ScriptedStorage(fetch=fetch, copy=copy, describe=describe)
    server = await stack.enter_async_context(serving(storage, settings=SERVER))
    proxy = await stack.enter_async_context(TcpProxy(server.port))
    proxy.narrow(256 << 10)
    return proxy


async def stub_of(stack, link):
    channel = await stack.enter_async_context(connect(link.address, settings=CLIENT))
    return RemoteStorageServiceStub(channel)


async def read(stub):
    pieces = call_stream(stub.FetchLogSegment, pb.FetchLogSegmentRequest())
    async with aclosing(pieces):
        return sum([len(piece.data) async for piece in pieces])


async def test_a_slow_read_keeps_its_connection(stack, link):
    assert await read(await stub_of(stack, link)) == 3 * len(PIECE)
    assert link.accepted == 1


async def test_a_slow_upload_keeps_its_connection(stack, link):
    async def pieces():
        for _ in range(2):
            yield pb.CopyLogSegmentDataRequest(chunk={"data": PIECE})

    await call_upload((await stub_of(stack, link)).CopyLogSegmentData, pieces())
    assert link.accepted == 1


async def test_a_moving_connection_does_not_vouch_for_a_forgotten_one(stack, link):
    forgotten = await stub_of(stack, link)
    await call_unary(forgotten.DescribeSegment, pb.DescribeSegmentRequest())
    await link.forget()
    moving = await stub_of(stack, link)

    async def keep_reading():
        while True:
            await read(moving)

    reading = asyncio.create_task(keep_reading())
    stack.callback(reading.cancel)
    await eventually(lambda: link.accepted == 2)
    with pytest.raises(UnavailableError):
        async with asyncio.timeout(60):
            await call_unary(forgotten.DescribeSegment, pb.DescribeSegmentRequest(), retry=False)
