"""Classic groups across coordinators that share a store, in virtual time."""

import asyncio
import inspect
import itertools
import json
import random
import struct
from dataclasses import replace
from functools import wraps

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.coordination.assigned import document
from aquifer_broker.coordination.assigned.values import GroupType, Heartbeat
from aquifer_broker.coordination.classic.values import (
    GroupSettings,
    GroupState,
    JoinRequest,
    MemberIdentity,
    SyncRequest,
)
from aquifer_broker.coordination.coordinator import UnifiedCoordinator
from aquifer_broker.coordination.group_configs import GroupConfigs
from aquifer_broker.coordination.group_placement import GroupPlacement
from aquifer_broker.coordination.placement import coordinator_of
from aquifer_broker.coordination.usage import GroupUsage
from aquifer_core.cluster_metadata.groups import StoredGroup
from aquifer_core.cluster_metadata.topology import GroupOffset, NewTopic
from aquifer_core.errors import UnavailableError
from fixtures.broker.cluster_steps import new_process, snapshot, stop
from fixtures.broker.logs import ManualClock
from fixtures.broker.node import broker_properties
from fixtures.virtual_loop import run_virtually
from kio.schema.errors import ErrorCode

NONE, UNKNOWN = ErrorCode.none, ErrorCode.unknown_member_id
SESSION_S = 30
# Broker 2 coordinates the group whenever it lives, and broker 3 never while broker 1 does.
G = next(
    name
    for name in map("g{}".format, itertools.count())
    if (coordinator_of(name, (1, 2, 3)), coordinator_of(name, (1, 3))) == (2, 1)
)
NO_PARTITIONS = struct.pack(">hii", 0, 0, -1)


def subscription(*topics, user_data=b""):
    names = b"".join(struct.pack(">h", len(each)) + each.encode() for each in topics)
    return (
        struct.pack(">hi", 0, len(topics)) + names + struct.pack(">i", len(user_data)) + user_data
    )


class Instant:
    """Makes the calls of a port take no virtual time: the caller's loop stands still meanwhile."""

    def __init__(self, port, loop):
        self._port, self._loop = port, loop

    def run(self, work):
        """Runs a coroutine in the loop of the metadata service, and returns its result."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def __getattr__(self, name):
        member = getattr(self._port, name)
        if not inspect.iscoroutinefunction(member):
            return Instant(member, self._loop)

        async def call(*arguments, **options):
            return self.run(member(*arguments, **options))

        return call


class Cluster:
    """Coordinators whose views are refreshed by `look`. `here` is the group's."""

    def __init__(self, config, port):
        self.port, self.metadata = port, Instant(port, asyncio.get_running_loop())
        self.store = self.metadata.group_states
        self.clock = ManualClock()
        self.nodes, self.views, self.writes = {}, {}, 0
        self._config = config
        self.put = self.store.put
        self.store.put = self._counted_put

    async def _counted_put(self, *arguments):
        self.writes += 1
        await self.put(*arguments)

    @property
    def here(self):
        return self.nodes[coordinator_of(G, self.nodes)]

    async def start(self, node_id, *, look=True):
        view = self.views[node_id] = ClusterView()
        placement = GroupPlacement(node_id=node_id, view=view)
        self.nodes[node_id] = UnifiedCoordinator(
            placement=placement,
            view=view,
            offsets=self.metadata,
            settings=GroupSettings(initial_rebalance_delay_ms=100),
            states=self.store,
            configs=GroupConfigs(view, self._config.values),
            clock=self.clock,
        )
        broker = new_process(node_id)
        placement.registered_as((await self.metadata.register_broker(broker)).broker_epoch)
        if look:
            self.look()

    async def kill(self, node_id):
        del self.nodes[node_id], self.views[node_id]
        self.end_lease(node_id)
        self.look()

    async def restart(self):
        node_id = coordinator_of(G, self.nodes)
        self.here.close()
        await self.kill(node_id)
        await self.start(node_id)

    def end_lease(self, node_id):
        self.metadata.run(stop(self.port, node_id))

    def look(self):
        update = self.metadata.run(snapshot(self.port))
        for view in self.views.values():
            view.apply(update)

    async def form(self, *members, assignment=None):
        """A generation of these members, which are all assigned their names by default."""
        await asyncio.gather(*(each.join() for each in members))
        assignments = {each.member_id: assignment or each.name.encode() for each in members}
        results = await asyncio.gather(*(each.sync(assignments) for each in members))
        assert {each.error for each in results} == {NONE}
        return members

    async def pair(self, **options):
        """The leader and a follower."""
        return await self.form(Client(self, "a", **options), Client(self, "b", **options))

    async def group(self):
        assert await self.here.load(G) is NONE
        return self.here.get(G)


class Client:
    def __init__(self, cluster, name, *, static=False, **fields):
        self.cluster, self.name, self.member_id, self.generation = cluster, name, "", -1
        self.instance_id = name if static else None
        self.request = JoinRequest(
            identity=self.identity,
            client_id=name,
            client_host="/h",
            session_timeout_ms=SESSION_S * 1000,
            rebalance_timeout_ms=60_000,
            protocol_type="consumer",
            protocols=(("range", subscription("t")), ("sticky", subscription("t"))),
            can_skip_assignment=True,
        )
        self.request = replace(self.request, **fields)

    @property
    def identity(self):
        return MemberIdentity(member_id=self.member_id, group_instance_id=self.instance_id)

    async def join(self):
        result = await self.cluster.here.join(G, replace(self.request, identity=self.identity))
        if result.error is NONE:
            self.member_id, self.generation = result.member_id, result.generation_id
        return result

    async def sync(self, assignments=None):
        request = SyncRequest(
            identity=self.identity, generation_id=self.generation, assignments=assignments or {}
        )
        return await self.cluster.here.sync(G, request)

    async def beat(self):
        here = self.cluster.here
        return await here.load(G) or here.heartbeat(G, self.identity, self.generation)

    async def commit(self):
        offsets = [GroupOffset(topic="t", partition=0, offset=1)]
        return await self.cluster.here.commit(G, self.identity, self.generation, offsets)

    async def leave(self):
        await self.cluster.group()
        assert self.cluster.here.leave(G, [self.identity]) == [NONE]
        return await self.cluster.here.flush(G)


@pytest.fixture
async def cluster(tmp_path, cluster_metadata):
    return Cluster(BrokerConfig.parse(broker_properties(tmp_path)), cluster_metadata)


def virtually(test):
    """Runs a test in a thread with a virtual loop, once broker 1 has started."""

    async def run(cluster, **arguments):
        await cluster.start(1)
        await cluster.metadata.create_topics([NewTopic(name="t", assignments={0: (1,)})])
        cluster.look()
        await test(cluster, **arguments)

    @wraps(test)
    async def wrapper(**arguments):
        await asyncio.to_thread(run_virtually, run(**arguments))

    return wrapper


@pytest.mark.parametrize("protocol_type", ["consumer", "connect"])
@virtually
async def test_members_outlast_restarted_added_and_dead_coordinators(cluster, protocol_type):
    members = await cluster.pair(protocol_type=protocol_type)
    used_bytes, writes = cluster.here.memory.used_bytes, cluster.writes
    for move in (cluster.restart, lambda: cluster.start(2), lambda: cluster.kill(2)):
        await move()
        for each in members:
            assert (await each.commit(), await each.beat()) == (NONE, NONE)
            synced = await each.sync()
            assert synced.assignment == each.name.encode()
            assert (synced.protocol_type, synced.protocol_name) == (protocol_type, "range")
        rejoined = await members[1].join()
        assert (rejoined.generation_id, rejoined.leader_id) == (1, members[0].member_id)
        assert cluster.here.memory.used_bytes == used_bytes
        assert sum(each.memory.used_bytes for each in cluster.nodes.values()) == used_bytes
    assert cluster.writes == writes


@virtually
async def test_a_coordinator_that_missed_a_move_and_its_return_reads_the_group_again(cluster):
    a, b = await cluster.pair()
    view = cluster.views.pop(1)
    await cluster.start(2)
    await b.leave()
    await cluster.form(a)
    cluster.views[1] = view
    await cluster.kill(2)
    assert (a.generation, await a.beat(), await b.commit()) == (2, NONE, UNKNOWN)


@virtually
async def test_a_replaced_coordinator_reveals_no_assignment(cluster):
    a = Client(cluster, "a")
    await a.join()
    cluster.end_lease(1)
    assert (await a.sync({a.member_id: b"x"})).error is ErrorCode.not_coordinator


@virtually
async def test_an_unrelated_new_broker_only_delays_an_assignment(cluster):
    a = Client(cluster, "a")
    await a.join()
    await cluster.start(3, look=False)
    asyncio.get_running_loop().call_later(1, cluster.look)
    assert (await a.sync({a.member_id: b"x"})).assignment == b"x"


@virtually
async def test_a_move_during_a_rebalance_returns_to_the_last_assignment(cluster):
    a, b = await cluster.pair()
    c = Client(cluster, "c")
    await asyncio.gather(c.join(), a.join(), b.join())
    waiting = asyncio.create_task(b.sync())
    await asyncio.sleep(1)
    await cluster.start(2)
    assert (await waiting).error is ErrorCode.not_coordinator
    assert (await a.sync()).error is ErrorCode.illegal_generation
    assert (await c.sync()).error is UNKNOWN
    await cluster.form(Client(cluster, "c"), a, b)
    assert a.generation == 2


@virtually
async def test_sessions_start_anew_and_end_without_any_request(cluster):
    await cluster.pair()
    await asyncio.sleep(SESSION_S - 1)
    await cluster.restart()
    await cluster.here.load_all()
    await asyncio.sleep(SESSION_S - 1)
    assert len(cluster.here.get(G).members) == 2
    cluster.clock.now += 5
    await asyncio.sleep(2)
    await cluster.here.expire_members()
    emptied_ms = cluster.clock.now
    cluster.clock.now += 5
    await cluster.restart()
    assert await cluster.here.usage(G) == GroupUsage(
        "classic", "consumer", True, emptied_ms, frozenset()
    )
    assert (await Client(cluster, "c").join()).generation_id == 3


@pytest.mark.parametrize("is_written", [False, True])
@virtually
async def test_a_failed_write_makes_the_same_members_rebalance_again(cluster, is_written):
    a, b = Client(cluster, "a"), Client(cluster, "b")
    await asyncio.gather(a.join(), b.join())
    put = cluster.put

    async def fail(*arguments):
        if is_written:
            await put(*arguments)
        raise UnavailableError("no response")

    cluster.put = fail
    results = await asyncio.gather(b.sync(), a.sync({b.member_id: b"lost"}))
    assert {(each.error, each.assignment) for each in results} == {
        (ErrorCode.coordinator_not_available, b"")
    }
    assert await a.beat() is ErrorCode.rebalance_in_progress
    cluster.put = put
    await cluster.form(a, b)
    await cluster.restart()
    assert (b.generation, (await b.sync()).assignment) == (2, b"b")


@virtually
async def test_nobody_sees_an_assignment_before_it_is_stored(cluster):
    a, b = Client(cluster, "a"), Client(cluster, "b")
    await asyncio.gather(a.join(), b.join())
    put, released = cluster.put, asyncio.Event()

    async def hold(*arguments):
        await released.wait()
        await put(*arguments)

    cluster.put = hold
    abandoned = asyncio.create_task(a.sync({b.member_id: b"first"}))
    waiting = asyncio.gather(b.sync(), a.sync({b.member_id: b"second"}))
    await asyncio.sleep(1)
    abandoned.cancel()
    await asyncio.sleep(1)
    assert (waiting.done(), await b.beat()) == (False, NONE)
    released.set()
    await cluster.here.expire_members()
    assert (await waiting)[0].assignment == b"first"
    await cluster.restart()
    assert (await b.sync()).assignment == b"first"


@virtually
async def test_an_empty_group_is_stored_after_an_outage(cluster):
    [a] = await cluster.form(Client(cluster, "a"))
    cluster.port.available = False
    assert await a.leave() is ErrorCode.coordinator_not_available
    cluster.port.available = True
    await cluster.here.expire_members()
    await cluster.restart()
    assert (await cluster.group()).state is GroupState.EMPTY


@pytest.mark.parametrize("name", ["a", "b"])
@pytest.mark.parametrize("protocol_type", ["consumer", "connect"])
@virtually
async def test_a_static_member_restarts_with_other_state_between_moves(
    cluster, name, protocol_type
):
    options = {"static": True, "protocol_type": protocol_type}
    members = {each.name: each for each in await cluster.pair(**options)}
    await cluster.restart()
    metadata = subscription("t", user_data=b"new") if protocol_type == "consumer" else b"\xff"
    back = Client(cluster, name, protocols=(("range", metadata),), **options)
    joined = await back.join()
    assert (joined.generation_id, joined.skip_assignment) == (1, name == "a")
    await cluster.restart()
    assert (await back.sync()).assignment == name.encode()
    assert await members.pop(name).beat() is ErrorCode.fenced_instance_id
    assert await members.popitem()[1].beat() is NONE


@pytest.mark.parametrize(
    "protocols",
    [(("range", subscription("t", "u")),), (("sticky", subscription("t")),)],
    ids=["topics", "protocol"],
)
@virtually
async def test_a_static_member_that_needs_another_assignment_rebalances(cluster, protocols):
    a, _ = await cluster.pair(static=True)
    await cluster.restart()
    await cluster.form(Client(cluster, "b", static=True, protocols=protocols), a)
    assert a.generation == 2


@virtually
async def test_a_tie_between_protocols_does_not_make_a_static_member_rebalance(cluster):
    a = Client(cluster, "a", static=True)
    b = Client(cluster, "b", static=True, protocols=a.request.protocols[::-1])
    await cluster.form(a, b)
    assert (await Client(cluster, "a", static=True).join()).generation_id == 1


@virtually
async def test_a_static_member_keeps_its_id_if_the_new_one_cannot_be_stored(cluster):
    _, b = await cluster.pair(static=True)
    back = Client(cluster, "b", static=True)
    cluster.port.available = False
    assert (await back.join()).error is ErrorCode.coordinator_not_available
    assert await b.beat() is NONE
    cluster.port.available = True
    assert (await back.join()).generation_id == 1


@virtually
async def test_members_rejoin_after_the_database_came_back_older(cluster):
    a, _ = await cluster.pair(static=True)
    backup = await cluster.store.get(G)
    cluster.clock.now -= 60_000
    b = Client(cluster, "b", static=True)
    await b.join()
    await cluster.form(a, b)
    await cluster.metadata.rewrite(
        "UPDATE group_state SET version = %s, document = %s", (backup.version, backup.document)
    )
    await cluster.restart()
    assert (await a.commit(), await b.beat()) == (ErrorCode.illegal_generation, UNKNOWN)
    await cluster.form(a, b := Client(cluster, "b", static=True))
    assert (await a.commit(), await b.commit()) == (NONE, NONE)


@pytest.mark.parametrize("is_compressible", [True, False])
@virtually
async def test_a_large_group_works_and_no_earlier_generation_comes_back(cluster, is_compressible):
    a, b = await cluster.pair()
    size_bytes = document.STORED_GROUP.most
    assignment = bytes(size_bytes) if is_compressible else random.Random(1).randbytes(size_bytes)
    await b.leave()
    await cluster.form(a, assignment=assignment)
    assert await a.commit() is NONE
    cluster.clock.now += 5
    await cluster.restart()
    assert await b.commit() is UNKNOWN
    if is_compressible:
        assert (await a.sync()).assignment == assignment
    else:
        assert await a.commit() is UNKNOWN
        assert (await cluster.here.usage(G)).empty_since_ms == cluster.clock.now
        assert (await Client(cluster, "a").join()).generation_id == 3


@virtually
async def test_a_group_stored_by_0_7_0_is_not_taken_for_a_consumer_group(cluster):
    a, _ = await cluster.pair()
    stored = await cluster.store.get(G)
    beside = {"type": "consumer", "epoch": 0, "assignor": "", "inputs": "", "members": []}
    old = StoredGroup(1, json.dumps(beside | json.loads(stored.document)))
    await cluster.store.put(G, old, stored.version, cluster.here._placement.coordination(G))
    await cluster.restart()
    assert await a.beat() is NONE


@virtually
async def test_a_stored_group_is_converted_to_a_consumer_group_and_back(cluster):
    [a] = await cluster.form(Client(cluster, "a"), assignment=NO_PARTITIONS)
    await cluster.restart()
    new = Heartbeat(member_id="m", epoch=0, topics=["u"], regex="t.*", owned=set())
    await cluster.here.member_heartbeat(G, GroupType.CONSUMER, new)
    await cluster.restart()
    assert await a.beat() is ErrorCode.rebalance_in_progress
    usage = GroupUsage("consumer", "consumer", False, None, frozenset("tu"))
    assert await cluster.here.usage(G) == usage
    await cluster.here.member_heartbeat(G, GroupType.CONSUMER, replace(new, epoch=-1))
    await a.leave()
    usage = GroupUsage("consumer", "consumer", True, cluster.clock.now, frozenset())
    cluster.clock.now += 5
    await cluster.restart()
    assert await cluster.here.usage(G) == usage
    [b] = await cluster.form(Client(cluster, "b"))
    await cluster.restart()
    assert (await b.beat(), cluster.here.loaded(G)) == (NONE, None)


@virtually
async def test_topics_in_use_are_known_only_in_a_stable_group_of_consumers(cluster):
    await Client(cluster, "simple").commit()
    assert await cluster.here.usage(G) is None
    busy = GroupUsage("classic", "consumer", False, None, None)
    for fields, expected in (
        ({}, replace(busy, topics=frozenset("t"))),
        ({"protocols": (("range", b"?"),)}, busy),
        ({"protocol_type": "connect"}, replace(busy, protocol_type="connect")),
    ):
        a = Client(cluster, "a", **fields)
        forming = asyncio.create_task(cluster.form(a))
        await asyncio.sleep(0.01)
        assert await cluster.here.usage(G) == replace(expected, topics=None)
        await forming
        await cluster.restart()
        assert await cluster.here.usage(G) == expected
        await a.leave()


@pytest.mark.parametrize("how", ["delete", "delete_empty"])
@virtually
async def test_only_an_empty_group_is_removed_from_the_store(cluster, how):
    async def remove():
        await cluster.restart()
        await getattr(cluster.here, how)(G)
        return await cluster.store.group_ids()

    [a] = await cluster.form(Client(cluster, "a"))
    assert await remove() == [G]
    await a.commit()
    await a.leave()
    assert await remove() == []
    assert await cluster.metadata.has_offsets(G) is (how == "delete_empty")
    assert cluster.here.memory.used_bytes == 0
