"""A caller in zone `a` has a replica there and one in zone `b`. The near one fails in part."""

import asyncio
import time
from contextlib import AsyncExitStack, aclosing

import pytest
from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_core.errors import DeadlineExceededError, UnavailableError
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import FOREVER, call_stream, call_unary, call_upload
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.dependency_health import STORE_WRITES
from aquifer_rpc.settings import GrpcClientSettings, GrpcServerSettings
from aquifer_storage.adapters.open_writes import OpenWrites
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from fixtures.storage.scripted_storage import ScriptedStorage, serving

# Only a probe can end a call that hangs.
SETTINGS = GrpcClientSettings(deadline_s=3600, keepalive_time_s=3600, down_s=0.1)
SERVER = GrpcServerSettings(probe_interval_s=0.05, max_rpc_s=3600, drain_grace_s=3600)


class Replica(ScriptedStorage):
    def __init__(self):
        super().__init__(describe=self.describe, fetch=self.fetch, copy=self.copy)
        self.answers, self.has_store = asyncio.Event(), True
        self.answers.set()

    async def start(self, stack, zone):
        served = serving(self, settings=SERVER, probes={"object store": self.probe}, zone=zone)
        self.server = await stack.enter_async_context(served)
        self.path = await stack.enter_async_context(TcpProxy(self.server.port))
        return self

    async def probe(self):
        assert self.has_store

    async def describe(self, request, context):
        await self.answers.wait()
        return pb.DescribeSegmentResponse()

    async def fetch(self, request, context):
        yield pb.FetchLogSegmentResponse()
        await asyncio.Event().wait()

    async def copy(self, requests, context):
        await asyncio.Event().wait()


class Caller:
    async def start(self, stack, *replicas):
        identity = ClusterIdentity(zone="zone-ä")
        addresses = [replica.path.address for replica in replicas]
        self.channel = connect(addresses, settings=SETTINGS, identity=identity)
        self.stub = RemoteStorageServiceStub(await stack.enter_async_context(self.channel))
        self.peers = identity.peers
        await eventually(lambda: self.uses_only(replicas[0]))
        return self

    def describe(self, **options):
        return call_unary(self.stub.DescribeSegment, pb.DescribeSegmentRequest(), **options)

    async def uses_only(self, replica):
        before = replica.calls
        for key in (None, None, *(bytes([number]) for number in range(18))):
            await self.describe(affinity=key)
        return replica.calls - before == 20

    def unreachable(self):
        return [(peer.service, peer.address) for peer in self.peers.unreachable()]


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


@pytest.fixture
async def near(stack):
    return await Replica().start(stack, "zone-ä")


@pytest.fixture
async def far(stack):
    return await Replica().start(stack, "zone-b")


@pytest.fixture
async def caller(stack, near, far):
    return await Caller().start(stack, near, far)


async def test_a_channel_lists_the_zones_of_its_working_replicas(stack, near, far):
    zoneless = await Replica().start(stack, "")
    far.has_store = False
    async with connect([replica.path.address for replica in (near, far, zoneless)]) as channel:

        async def lists_two():
            return await channel.zones() == ["zone-ä", ""]

        await eventually(lists_two)


async def test_calls_of_every_shape_leave_a_silent_replica_until_it_answers(caller, near, far):
    async def pieces():
        yield pb.CopyLogSegmentDataRequest()
        await asyncio.Event().wait()

    before = near.calls
    watch = call_stream(
        caller.stub.FetchLogSegment, pb.FetchLogSegmentRequest(), deadline_s=FOREVER
    )
    async with aclosing(watch):
        await anext(watch)
        upload = asyncio.create_task(call_upload(caller.stub.CopyLogSegmentData, pieces()))
        await eventually(lambda: near.calls == before + 2)
        near.path.pause()
        unrepeatable = asyncio.create_task(caller.describe(retry=False))
        await caller.describe()
        for call in (unrepeatable, upload, anext(watch)):
            with pytest.raises(UnavailableError, match=f"gave up on {near.path.address}"):
                await call
    assert await caller.uses_only(far)
    assert caller.unreachable() == [("storage", near.path.address)]
    assert caller.peers.outage("storage") is None

    near.path.resume()
    await eventually(lambda: not caller.unreachable())
    await eventually(lambda: caller.uses_only(near))


async def test_a_replica_without_its_back_end_loses_its_calls_and_gets_no_more(caller, near, far):
    near.answers.clear()
    near.has_store = False
    await caller.describe()
    before = near.calls
    await asyncio.sleep(5 * SETTINGS.down_s)
    assert await caller.uses_only(far)
    assert (near.calls, caller.unreachable()) == (before, [])

    near.answers.set()
    far.has_store = False
    await eventually(lambda: caller.peers.outage("storage"))
    assert await caller.uses_only(near)
    far.has_store = True
    await eventually(lambda: caller.peers.outage("storage") is None)


async def test_a_write_to_a_store_that_is_slow_for_all_changes_its_replica_once(stack):
    """The replica that has the write reports a stall, while the idle one looks healthy."""
    attempts = []

    async def start():
        writes = OpenWrites(time.monotonic)

        async def write(request, context):
            attempts.append(writes)
            writes.begin("key", 0)
            try:
                await asyncio.sleep(4 if attempts[1:] else 3600)
            finally:
                writes.end("key", is_answered=False)
            return pb.DescribeSegmentResponse()

        stalls = {STORE_WRITES: lambda: writes.stall(0.1)}
        served = serving(ScriptedStorage(describe=write), settings=SERVER, stalls=stalls)
        return f"127.0.0.1:{(await stack.enter_async_context(served)).port}"

    patient = SETTINGS.model_copy(update={"connect_timeout_s": 60})
    async with connect([await start(), await start()], settings=patient) as channel:
        await RemoteStorageServiceStub(channel).DescribeSegment(pb.DescribeSegmentRequest())
    assert len(attempts) == len(set(attempts)) == 2


async def test_a_call_with_a_key_that_times_out_moves_the_key(caller, near, far):
    near.answers.clear()
    with pytest.raises(DeadlineExceededError):
        await caller.describe(deadline_s=0.5, affinity=b"key")
    before = far.calls
    await caller.describe(affinity=b"key")
    assert far.calls == before + 1


async def test_a_draining_replica_finishes_its_calls(caller, near):
    near.answers.clear()
    before = near.calls
    running = asyncio.create_task(caller.describe(retry=False))
    await eventually(lambda: near.calls > before)
    stopping = asyncio.create_task(near.server.stop())
    await eventually(caller.unreachable)
    near.answers.set()
    assert await running == pb.DescribeSegmentResponse()
    await stopping


async def test_a_sole_replica_keeps_its_calls_through_a_silence(stack, near):
    caller = await Caller().start(stack, near)
    near.path.pause()
    running = asyncio.create_task(caller.describe(retry=False))
    await eventually(lambda: caller.peers.outage("storage"))
    near.path.resume()
    assert await running == pb.DescribeSegmentResponse()
    await eventually(lambda: not caller.unreachable())


async def test_a_connection_that_a_firewall_forgot_is_replaced(stack, near):
    firewall = near.path
    near.path = await stack.enter_async_context(TcpProxy(firewall.port))
    caller = await Caller().start(stack, near)
    firewall.pause()
    near.path.route_to(near.server.port)
    assert await caller.uses_only(near)
    assert not caller.unreachable()


async def test_a_closed_channel_reports_nothing(stack, near):
    caller = await Caller().start(stack, near)
    await near.path.refuse()
    with pytest.raises(UnavailableError):
        await caller.describe()
    await eventually(caller.unreachable)
    await caller.channel.close()
    assert (caller.unreachable(), caller.peers.outage("storage")) == ([], None)
