"""Either end of a Kafka connection, or the client of a gRPC server, vanishes."""

import asyncio
import struct
from contextlib import AsyncExitStack
from types import SimpleNamespace

import grpc.aio
import pytest
from aquifer_broker.peers.client import _Connection
from aquifer_broker.protocol.client import Reply
from aquifer_broker.protocol.listener import acceptor
from aquifer_client.kafka import connection as probed
from aquifer_client.kafka.brokers import UnreachableError
from aquifer_client.kafka.wire import Connections
from aquifer_client.topic_metadata.kafka_log import KafkaLog
from aquifer_rpc import keepalive
from aquifer_rpc.server.lifecycle import _options
from aquifer_rpc.settings import GrpcServerSettings
from fixtures.broker.listener import Listeners, connection_count, under_both_loops
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.network import TcpProxy
from fixtures.polling import eventually

PLAINTEXT = SimpleNamespace(protocol="PLAINTEXT", aiokafka={})


async def api_versions(frame, _client):
    """Answers as a broker that has no other API."""
    _, version, correlation_id = struct.unpack_from(">hhi", frame)
    body = struct.pack(">hihhhi", 0, 1, 18, 0, 3, 0) if version < 3 else b"\0\0\1\0\0\0\0\0"
    return Reply([struct.pack(">ii", 4 + len(body), correlation_id), body])


async def is_answered(connections, proxy):
    software = {"client_software_name": "test", "client_software_version": "1"}
    async with asyncio.timeout(60):
        response = await connections.ask(("127.0.0.1", proxy.port), "api_versions", **software)
    return not response.error_code


@pytest.fixture
async def proxy():
    async with AsyncExitStack() as stack:
        server = await Listeners(stack).listen(api_versions)
        yield await stack.enter_async_context(TcpProxy(server.port))


@pytest.fixture
async def connections():
    connections = Connections(PLAINTEXT, 3600)
    yield connections
    await connections.close()


async def test_a_forgotten_connection_fails_one_request(proxy, connections):
    assert await is_answered(connections, proxy)
    await proxy.forget()
    with pytest.raises(UnreachableError, match="it is silent"):
        await is_answered(connections, proxy)
    assert await is_answered(connections, proxy)


async def test_an_idle_connection_is_closed_before_a_proxy_forgets_it(
    proxy, connections, monkeypatch
):
    monkeypatch.setattr(probed, "_MAX_IDLE_MS", 1000)
    assert await is_answered(connections, proxy)
    await eventually(lambda: not proxy.connections)
    assert await is_answered(connections, proxy)


async def test_connecting_may_have_less_time_than_a_request(proxy):
    await proxy.vanish()
    with pytest.raises(UnreachableError, match="it is silent"):
        await is_answered(Connections(PLAINTEXT, 3600, 0.1), proxy)


async def test_the_metadata_topic_replaces_a_forgotten_connection(proxy):
    async with grpc.aio.insecure_channel(CLOSED_ADDRESS) as unused:
        log, address = KafkaLog(unused, SimpleNamespace(security={})), ("127.0.0.1", proxy.port)
        forgotten = await log._for_reads.connection(address)
        await proxy.forget()
        await eventually(lambda: not forgotten.connected())
        assert (await log._for_reads.connection(address)).connected()
        await log.close()


@under_both_loops
async def test_both_brokers_give_up_a_forgotten_connection(listeners):
    listeners.stack.enter_context(pytest.MonkeyPatch.context()).setattr(
        acceptor, "_PROBE_INTERVAL_S", 1
    )
    server = await listeners.listen(api_versions, login_timeout_s=3600)
    async with TcpProxy(server.port) as proxy:
        _, peer = await asyncio.get_running_loop().create_connection(
            lambda: _Connection(1000), "127.0.0.1", proxy.port
        )
        await eventually(lambda: connection_count(server))
        await proxy.forget()
        with pytest.raises(ConnectionError, match="timed out"):
            await peer.send(1, [b"request"])
        await eventually(lambda: not connection_count(server))


@pytest.mark.parametrize(("fault", "timeout_s"), [("frozen", 0.4), ("vanished", 2)])
async def test_a_grpc_server_ends_the_calls_of_a_client_that_answers_no_ping(
    fault, timeout_s, monkeypatch
):
    """The kernel alone gives up a host that has vanished."""
    if fault == "vanished":
        monkeypatch.setattr(keepalive, "_TIMEOUTS_PER_PING", 1000)
    ended = asyncio.Event()

    async def watch(_request, _context):
        try:
            yield b"first"
            await asyncio.Event().wait()
        finally:
            ended.set()

    methods = {"Watch": grpc.unary_stream_rpc_method_handler(watch)}
    server = grpc.aio.server(
        handlers=[grpc.method_handlers_generic_handler("test", methods)],
        options=_options(GrpcServerSettings(keepalive_time_s=1, keepalive_timeout_s=timeout_s)),
    )
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with TcpProxy(port) as proxy, grpc.aio.insecure_channel(proxy.address) as channel:
            call = channel.unary_stream("/test/Watch")(b"")
            assert await call.read() == b"first"
            if fault == "frozen":
                proxy.pause()
            else:
                await proxy.vanish()
            # By itself, gRPC waits a minute for the answer to a ping.
            await asyncio.wait_for(ended.wait(), 40)
    finally:
        await server.stop(None)
