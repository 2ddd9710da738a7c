"""A broker's long polls, between the real client and server, on a journal in memory."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack

import pytest
from aquifer.coordinator.v1.batch_coordinator_service_pb2_grpc import (
    add_BatchCoordinatorServiceServicer_to_server,
)
from aquifer_client.journal import coordinator as client_module
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_coordinator import servicer
from aquifer_coordinator.domain.shard import ShardOptions
from aquifer_core.errors import ConcurrentUpdateError, UnavailableError
from aquifer_core.journal.following import Position
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.settings import GrpcClientSettings, GrpcServerSettings
from fixtures.coordinator.commits import KEYS, commit_of, offsets_in
from fixtures.coordinator.world import Process, World
from fixtures.polling import eventually


class Owner(servicer.BatchCoordinatorServicer):
    """Counts its streams and requests, and has a client that follows one log."""

    def __init__(self):
        super().__init__(self._owned)
        self.counts = Counter()
        self.is_hung = False
        self.process = self.client = self.position = None

    async def _owned(self, number):
        return await self.process.shard(number)

    async def PollLogs(self, requests, context):
        self.counts["streams"] += 1
        try:
            async for response in super().PollLogs(requests, context):
                yield response
        finally:
            self.counts["ended"] += 1

    async def FollowLogs(self, request, context):
        self.counts["requests"] += 1
        if self.is_hung:
            await asyncio.Event().wait()
        return await super().FollowLogs(request, context)

    async def poll(self, session=1, *, opens=False, max_wait_s=10):
        """Returns the offsets of the new batches."""
        updates = await self.client.follow(
            session, [self.position], (), opens=opens, max_wait_s=max_wait_s
        )
        for update in updates:
            self.position = Position(update.key, update.end_offset, update.version)
        return [offset for update in updates for offset in offsets_in(update.entries)]

    async def assert_follows(self, offsets):
        for offset in offsets:
            polled, _ = await asyncio.gather(self.poll(), self.process.commit(commit_of()))
            assert polled == [offset]


@pytest.fixture
async def owner():
    owner, world = Owner(), World()
    settings = GrpcServerSettings(listen="127.0.0.1:0", drain_delay_s=0)
    server = GrpcServer(settings, name="coordinator", endless_methods=servicer.ENDLESS_METHODS)
    server.add(add_BatchCoordinatorServiceServicer_to_server, owner)
    async with AsyncExitStack() as running:
        enter = running.enter_async_context
        await enter(server)
        owner.process = Process(world, f"127.0.0.1:{server.port}", ShardOptions())
        await enter(owner.process.ownership)
        await eventually(lambda: owner.process.ownership.served)
        owner.client = await enter(CoordinatorClient(0, world.journal, GrpcClientSettings()))
        owner.position = Position(KEYS[0], 0)
        await owner.poll(opens=True)
        assert owner.counts.pop("requests") == 1
        assert not owner.counts
        yield owner


async def test_polls_share_a_stream(owner):
    await owner.assert_follows(range(5))

    assert owner.counts == {"streams": 1, "requests": 5}


@pytest.mark.parametrize("stream_s", [0, 0.01, 0.03])
async def test_no_poll_fails_when_the_server_ends_its_streams(owner, monkeypatch, stream_s):
    monkeypatch.setattr(servicer, "_STREAM_S", stream_s)

    await owner.assert_follows(range(20))
    await eventually(lambda: owner.counts["ended"] == owner.counts["streams"])
    await owner.assert_follows([20])

    assert owner.counts["streams"] > 1


async def test_the_response_to_a_cancelled_poll_reaches_no_later_one(owner):
    await owner.assert_follows([0])
    waiting = asyncio.create_task(owner.poll())
    await eventually(lambda: owner.counts["requests"] == 2)

    waiting.cancel()
    await asyncio.wait([waiting])

    assert waiting.cancelled()
    await eventually(lambda: owner.counts["ended"])
    await owner.assert_follows([1, 2])


async def test_a_poll_raises_the_error_of_a_call_and_the_next_one_works(owner, monkeypatch):
    await owner.assert_follows([0])
    with pytest.raises(ConcurrentUpdateError, match="session is unknown"):
        await owner.poll(session=2)
    await owner.assert_follows([1])

    with monkeypatch.context() as patch:
        patch.setattr(client_module, "_DEADLINE_S", 0.05)
        patch.setattr(owner, "is_hung", True)
        with pytest.raises(UnavailableError, match="has not responded"):
            await owner.poll(max_wait_s=0.01)
    await owner.assert_follows([2])

    await owner.process.ownership.hand_over()
    with pytest.raises(UnavailableError, match="does not own"):
        await owner.poll()
