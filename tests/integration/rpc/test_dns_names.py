"""A channel follows the addresses of a name, served by a name server on the loopback."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, aclosing, closing

import dns.message
import dns.rdatatype
import dns.rrset
import grpc
import pytest
from aquifer_core.errors import UnavailableError
from aquifer_rpc.channel import connect, replicas_of
from aquifer_rpc.client.calls import call_stream, call_unary
from aquifer_rpc.settings import GrpcClientSettings, TlsClientSettings
from aquifer_standalone.ports import hold_port
from fixtures.ipv6 import needs_ipv6
from fixtures.polling import eventually
from fixtures.tls_authority import Authority

A, B, C = HOSTS = ("127.0.0.2", "127.0.0.3", "127.0.0.4")


class NameServer(asyncio.DatagramProtocol):
    hosts = HOSTS
    queries = 0

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, addr):
        self.queries += 1
        response = dns.message.make_response(dns.message.from_wire(data))
        [question] = response.question
        if question.rdtype == dns.rdatatype.A and self.hosts:
            response.answer.append(dns.rrset.from_text(question.name, 0, "IN", "A", *self.hosts))
        self.transport.sendto(response.to_wire(), addr)


def replica(host, finish):
    async def name(request, context):
        return host.encode()

    async def stream(request, context):
        yield host.encode()
        await finish.wait()
        yield b"end"

    methods = {
        "Name": grpc.unary_unary_rpc_method_handler(name),
        "Stream": grpc.unary_stream_rpc_method_handler(stream),
    }
    return grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("t.T", methods)])


@pytest.fixture(params=["plaintext", "tls"])
async def world(request, tmp_path):
    authority, finish, tls = Authority(), asyncio.Event(), None
    pair = authority.issue(host="storage.test")
    if request.param == "tls":
        (tmp_path / "ca.pem").write_bytes(authority.certificate)
        tls = TlsClientSettings(ca_file=tmp_path / "ca.pem")
    async with AsyncExitStack() as stack:
        port = stack.enter_context(hold_port()).number
        for host in HOSTS:
            server = replica(host, finish)
            if tls:
                server.add_secure_port(
                    f"{host}:{port}", grpc.ssl_server_credentials([(pair.key, pair.certificate)])
                )
            else:
                server.add_insecure_port(f"{host}:{port}")
            await server.start()
            stack.push_async_callback(server.stop, 0)
        transport, names = await asyncio.get_running_loop().create_datagram_endpoint(
            NameServer, ("127.0.0.1", 0)
        )
        stack.enter_context(closing(transport))
        target = f"dns://127.0.0.1:{transport.get_extra_info('sockname')[1]}/storage.test.:{port}"
        settings = GrpcClientSettings(
            tls=tls, dns_refresh_s=0.05, connect_timeout_s=60, deadline_s=120
        )
        yield await stack.enter_async_context(connect(target, settings=settings)), names, finish


async def owners(channel):
    method = channel.unary_unary("/t.T/Name")
    return [(await call_unary(method, b"", affinity=bytes([key]))).decode() for key in range(64)]


async def settle(channel, hosts):
    async def settled():
        return set(await owners(channel)) == set(hosts)

    await eventually(settled)


async def test_calls_without_affinity_take_turns(world):
    method = world[0].unary_unary("/t.T/Name")
    assert list(Counter([await method(b"") for _ in range(30)]).values()) == [10, 10, 10]


async def test_a_removed_address_loses_its_keys_and_finishes_its_streams(world):
    channel, names, finish = world
    before = await owners(channel)
    key = bytes([before.index(C)])
    async with aclosing(
        call_stream(channel.unary_stream("/t.T/Stream"), b"", affinity=key)
    ) as stream:
        assert await anext(stream) == C.encode()
        names.hosts = (B, A)
        await settle(channel, names.hosts)
        after = await owners(channel)
        assert all(old in (new, C) for old, new in zip(before, after, strict=True))

        names.hosts, names.queries = (), 0
        while names.queries < 6:
            assert await owners(channel) == after
        finish.set()
        assert [each async for each in stream] == [b"end"]


async def test_a_name_grows_from_one_address_and_shrinks_to_another(world):
    channel, names, _ = world
    for hosts in ((A,), HOSTS, (B,), (C,)):
        names.hosts = hosts
        await settle(channel, hosts)


async def test_a_name_that_appears_late_does_not_wait_for_the_backoff_of_grpc(world):
    channel, names, _ = world
    names.hosts = ()
    method = channel.unary_unary("/t.T/Name")
    with pytest.raises(UnavailableError):
        await call_unary(method, b"", retry=False)
    (endpoint,) = channel._endpoints
    first = endpoint.channel
    names.hosts = (A,)
    await settle(channel, names.hosts)

    async def is_replaced():
        await method(b"")
        return next(iter(channel._endpoints)).channel is not first

    await eventually(is_replaced)


async def test_each_replica_behind_a_name_can_be_called_by_itself(world):
    channel, _, _ = world
    (target,) = channel._resolver._by_target
    answers = []
    for address in await replicas_of(target, channel._settings):
        async with connect(address, settings=channel._settings, authority=target) as one:
            answers += set(await owners(one))
    assert answers == list(HOSTS)


@needs_ipv6
@pytest.mark.parametrize("host", ["[::1]", "::1"])
async def test_an_ipv6_address_needs_no_brackets(host):
    server = replica("six", asyncio.Event())
    port = server.add_insecure_port("[::1]:0")
    await server.start()
    try:
        async with connect(f"{host}:{port}") as channel:
            assert await call_unary(channel.unary_unary("/t.T/Name"), b"", deadline_s=30) == b"six"
    finally:
        await server.stop(0)
