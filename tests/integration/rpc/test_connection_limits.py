"""gRPC ignores an option that it does not implement, so each limit on connections is tried."""

import asyncio
import resource
import socket
from contextlib import ExitStack
from dataclasses import replace
from typing import Any

import grpc
import grpc.aio
import pytest
from aquifer_rpc.server import connection_limits
from aquifer_rpc.settings import GrpcServerSettings
from fixtures.polling import eventually
from fixtures.storage.scripted_storage import ScriptedStorage, serving
from grpc_health.v1 import health_pb2, health_pb2_grpc

REQUEST = health_pb2.HealthCheckRequest()
HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"


def own_connection(port: int) -> grpc.aio.Channel:
    return grpc.aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.use_local_subchannel_pool", 1)])


async def check(channel: grpc.aio.Channel, timeout: float = 60, **more: Any) -> grpc.StatusCode:
    stub: Any = health_pb2_grpc.HealthStub(channel)
    code: grpc.StatusCode = await stub.Check(REQUEST, timeout=timeout, **more).code()
    return code


def is_open(connection: socket.socket) -> bool:
    try:
        while connection.recv(65536, socket.MSG_DONTWAIT):
            pass
    except BlockingIOError:
        return True
    except ConnectionError:
        pass
    return False


def lower(monkeypatch: pytest.MonkeyPatch, **limits: int) -> None:
    for name, most in limits.items():
        bound = replace(getattr(connection_limits, name), most=most)
        monkeypatch.setattr(connection_limits, name, bound)


@pytest.mark.parametrize(("setting", "open_files"), [(5, 20_000), (10_000, 10)])
async def test_a_flood_is_cut_off_and_callers_go_on(
    monkeypatch: pytest.MonkeyPatch, setting: int, open_files: int
) -> None:
    lower(monkeypatch, GRPC_HANDSHAKE=3600)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (open_files, open_files))
    settings = GrpcServerSettings(max_connections=setting, drain_grace_s=0)
    async with (
        serving(ScriptedStorage(), settings=settings) as server,
        own_connection(server.port) as early,
        own_connection(server.port) as late,
    ):
        assert await check(early) is grpc.StatusCode.OK
        with ExitStack() as stack:
            address = ("127.0.0.1", server.port)
            flood = [stack.enter_context(socket.create_connection(address)) for _ in range(30)]
            await eventually(lambda: sum(map(is_open, flood)) == 4)
            assert await check(early) is grpc.StatusCode.OK
            assert await check(late) is grpc.StatusCode.UNAVAILABLE
        assert await check(late, wait_for_ready=True) is grpc.StatusCode.OK


@pytest.mark.parametrize(
    ("greeting", "limits"),
    [(b"", {"GRPC_HANDSHAKE": 1}), (HTTP2_GREETING, {"GRPC_HANDSHAKE": 3600, "GRPC_IDLE": 1})],
    ids=["handshake", "idle"],
)
async def test_a_silent_connection_is_closed(
    monkeypatch: pytest.MonkeyPatch, greeting: bytes, limits: dict[str, int]
) -> None:
    lower(monkeypatch, **limits)
    settings = GrpcServerSettings(keepalive_time_s=3600)
    async with serving(ScriptedStorage(), settings=settings) as server:
        with socket.create_connection(("127.0.0.1", server.port)) as connection:
            connection.sendall(greeting)
            await eventually(lambda: not is_open(connection))


async def test_calls_and_headers_of_a_connection_are_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lower(monkeypatch, GRPC_STREAMS=1)
    async with serving(ScriptedStorage()) as server, own_connection(server.port) as channel:
        code = await check(channel, metadata=[("padding", "x" * 20_000)])
        assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
        stub: Any = health_pb2_grpc.HealthStub(channel)
        watch = stub.Watch(REQUEST)
        await watch.read()
        waiting = asyncio.create_task(check(channel))
        assert await check(channel, timeout=0.2) is grpc.StatusCode.DEADLINE_EXCEEDED
        watch.cancel()
        assert await waiting is grpc.StatusCode.OK
