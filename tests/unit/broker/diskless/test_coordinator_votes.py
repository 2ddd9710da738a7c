"""When a broker votes against a coordinator, and when it takes the vote back."""

import asyncio
from types import SimpleNamespace

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.coordinated.votes import CoordinatorVotes
from aquifer_core.cluster_metadata.topology import MISSED_COORDINATOR, ClusterUpdate
from aquifer_core.errors import UnavailableError
from aquifer_rpc.client.peers import Peers
from fixtures.broker.cluster_steps import new_process
from fixtures.coordinator.world import in_world


class Broker:
    """Stands in for `ShardClients`. It reaches the running coordinators that are not in `cut`."""

    def __init__(self, world, *cut, is_idle=False):
        self.cut = {process.address for process in cut}
        self.is_idle, self.view, self.peers = is_idle, ClusterView(), Peers()
        self.announced, self.lookups = [], 0
        self.store = SimpleNamespace(describe=self._describe)
        self._world = world
        votes = CoordinatorVotes(self, self.view, self.peers)
        votes.announce, self.loop = self._announce, votes.loop

    def is_troubled(self, shard):
        return not (self.is_idle or self._reaches(self._world.journal.info.address))

    async def ping(self, address, deadline_s):
        if address in self.cut:
            await asyncio.sleep(deadline_s)
        if not self._reaches(address):
            raise UnavailableError("no answer")

    def _reaches(self, address):
        return address in self._world.processes.keys() - self.cut

    async def _describe(self):
        self.lookups += 1
        return await self._world.journal.describe()

    def _announce(self, addresses):
        self.announced.append(set(addresses))
        self._world.journal.unreachable = set(addresses)


@in_world
async def test_the_shard_goes_to_the_standby_that_is_reached_and_stays_there(world):
    owner, far, near = [await world.start() for _ in range(3)]
    broker = Broker(world, owner, far)
    async with broker.loop:
        await asyncio.sleep(7)
        lease = (await near.shard()).lease
        assert {peer.address for peer in broker.peers.unreachable()} == broker.cut
        for _ in range(8):
            broker.cut ^= {owner.address, far.address}
            await asyncio.sleep(15)
        broker.cut.clear()
        await asyncio.sleep(40)

    assert broker.announced == [{owner.address, far.address}, set()]
    assert (await near.shard()).lease == lease
    assert not broker.peers.unreachable()


@in_world
async def test_a_vote_ends_at_once_when_its_coordinator_is_needed(world):
    first, second = await world.start(), await world.start()
    broker = Broker(world, first)
    async with broker.loop:
        await asyncio.sleep(7)
        assert second.ownership.served
        broker.cut = {second.address}
        await asyncio.sleep(9)

    assert first.ownership.served


@pytest.mark.parametrize("fault", ["owner dies", "all are cut off"])
@in_world
async def test_there_is_no_vote_that_would_not_help(world, fault):
    owner, standby = await world.start(), await world.start()
    broker = Broker(world) if fault == "owner dies" else Broker(world, owner, standby)
    async with broker.loop:
        if fault == "owner dies":
            await owner.kill()
        await asyncio.sleep(30)

    assert broker.lookups
    assert not broker.announced


@pytest.mark.parametrize("is_cut", [True, False])
@in_world
async def test_an_idle_broker_probes_only_to_check_the_vote_of_another(world, is_cut):
    owner, _ = await world.start(), await world.start()
    broker = Broker(world, *[owner] * is_cut, is_idle=True)
    async with broker.loop:
        await asyncio.sleep(30)
        assert not broker.lookups
        other = new_process(2, features=(MISSED_COORDINATOR + owner.address,))
        broker.view.apply(ClusterUpdate(version=1, brokers=(other,)))
        await asyncio.sleep(3)

    assert broker.announced == [{owner.address}] * is_cut


@in_world
async def test_an_owner_that_was_too_busy_to_answer_keeps_its_shard(world):
    owner, _ = await world.start(), await world.start()
    lease, broker = (await owner.shard()).lease, Broker(world, owner)
    owner.is_moving.clear()
    async with broker.loop:
        for _ in range(5):
            # This is what the thread of the `LeaseKeeper` does.
            await world.journal.claim(*owner.ownership._make_claim())
            await asyncio.sleep(2)
        owner.is_moving.set()
        broker.cut.clear()
        await asyncio.sleep(30)

    assert broker.announced == [{owner.address}, set()]
    assert (await owner.shard()).lease == lease
