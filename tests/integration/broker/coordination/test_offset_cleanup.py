"""Expiry of offsets and groups, on a coordinator that restarts and moves."""

import asyncio
from dataclasses import replace
from unittest.mock import Mock

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.keys.group_keys import GROUP_BROKER_DEFINITIONS
from aquifer_broker.coordination.assigned.values import GroupType, Heartbeat
from aquifer_broker.coordination.classic.values import (
    GroupSettings,
    JoinRequest,
    MemberIdentity,
    SyncRequest,
)
from aquifer_broker.coordination.coordinator import UnifiedCoordinator
from aquifer_broker.coordination.group_configs import GroupConfigs
from aquifer_broker.coordination.group_placement import GroupPlacement
from aquifer_broker.coordination.offset_cleanup import OffsetCleanup
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.cluster_metadata.transactions import (
    ProducerIdentity,
    Transaction,
    TransactionPhase,
)
from aquifer_core.errors import UnavailableError
from aquifer_core.runtime.checked_clock import CheckedClock
from fixtures.broker.cluster_steps import coordinated_by, create, register, snapshot, stop
from fixtures.broker.logs import ManualClock
from fixtures.faults.wrong_clocks import ONE_WRONG_CLOCK, ComparedClock
from kio.schema.errors import ErrorCode

RETENTION_MS = 3_600_000
REJOIN_MS = 1000
SUBSCRIPTION = b"\0\0\0\0\0\1\0\3new\xff\xff\xff\xff"
BOTH = ["new-0", "old-0"]
protocols = pytest.mark.parametrize("protocol", ["classic", "consumer", "regex"])


def join_request(metadata=SUBSCRIPTION, **fields):
    request = JoinRequest(
        identity=MemberIdentity(member_id=""),
        client_id="c",
        client_host="h",
        session_timeout_ms=1_000_000,
        rebalance_timeout_ms=10_000,
        protocol_type="consumer",
        protocols=(("range", metadata),),
    )
    return replace(request, **fields)


class Cluster:
    """One coordinator at a time, of the group `g`, whose members subscribe to the topic `new`."""

    def __init__(self, store):
        self.time, self.store = ManualClock(), store
        self.groups, self.broker_id, self.topics = None, 0, {}

    async def move(self, clock=None):
        """Replaces the broker, and runs the new one's first check."""
        if self.groups:
            self.groups.close()
            await stop(self.store, self.broker_id)
        self.broker_id += 1
        self.clock, view = clock or self.time, ClusterView()
        defaults = {each.name: each.default for each in GROUP_BROKER_DEFINITIONS}
        placement = GroupPlacement(node_id=self.broker_id, view=view)
        self.groups = UnifiedCoordinator(
            placement=placement,
            view=view,
            offsets=self.store,
            states=self.store.group_states,
            settings=GroupSettings(initial_rebalance_delay_ms=0),
            configs=GroupConfigs(view, defaults),
            clock=self.clock,
        )
        self.cleanup = OffsetCleanup(
            groups=self.groups,
            placement=placement,
            metadata=self.store,
            view=view,
            clock=self.clock,
            retention_ms=RETENTION_MS,
            rejoin_s=REJOIN_MS / 1000,
        )
        epochs = await register(self.store, self.broker_id)
        placement.registered_as(epochs[self.broker_id])
        self.coordination = coordinated_by(self.broker_id, epochs)
        for name in {"old", "new"} - self.topics.keys():
            self.topics[name] = await create(self.store, (1,), (1,), name=name)
        view.apply(await snapshot(self.store))
        await self.cleanup.run()

    def offset(self, topic, partition=0, **fields):
        topic_id, now_ms = self.topics[topic].topic_id, self.clock.now_ms()
        fields = {"topic_id": topic_id, "commit_timestamp_ms": now_ms, **fields}
        return GroupOffset(topic=topic, partition=partition, offset=5, **fields)

    async def commit(self, *topics, **fields):
        offsets = [self.offset(topic, **fields) for topic in topics or ("old", "new")]
        await self.store.commit_offsets("g", offsets, self.coordination)
        await self.cleanup.run()

    async def join(self, protocol, **fields):
        if protocol == "classic":
            joined = await self.groups.join("g", join_request(**fields))
            self.member = MemberIdentity(member_id=joined.member_id)
            sync = SyncRequest(identity=self.member, generation_id=joined.generation_id)
            assert (await self.groups.sync("g", sync)).error is ErrorCode.none
            return
        subscription = {"regex": "ne.*"} if protocol == "regex" else {"topics": ["new"]}
        heartbeat = Heartbeat(member_id="m", epoch=0, rebalance_timeout_ms=1000, **subscription)
        await self.groups.member_heartbeat("g", GroupType.CONSUMER, heartbeat)
        self.member = MemberIdentity(member_id="m")

    async def leave(self):
        await self.groups.load("g")
        assert self.groups.leave("g", [self.member]) == [ErrorCode.none]
        assert await self.groups.flush("g") is ErrorCode.none

    async def after(self, milliseconds):
        """The partitions that have offsets after a later check."""
        self.time.now += milliseconds
        await self.cleanup.run()
        found = await self.store.fetch_offsets("g", None)
        return [f"{each.topic}-{each.partition}" for each in found]

    async def has_group(self):
        in_memory = self.groups.get("g") or self.groups.loaded("g")
        return bool(in_memory or await self.store.group_states.group_ids())


@pytest.fixture
async def cluster(cluster_metadata):
    cluster = Cluster(cluster_metadata)
    await cluster.move()
    yield cluster
    cluster.groups.close()


async def test_commits_without_members_expire_per_partition(cluster):
    await cluster.commit("old")
    await cluster.after(RETENTION_MS - 2 * REJOIN_MS)
    await cluster.commit("old", partition=1)
    await cluster.move()
    assert await cluster.after(2 * REJOIN_MS - 1) == ["old-0", "old-1"]
    assert await cluster.after(1) == ["old-1"]
    assert await cluster.after(RETENTION_MS) == []


@protocols
async def test_members_keep_only_the_topics_that_they_subscribe_to(cluster, protocol):
    await cluster.join(protocol)
    await cluster.commit()
    await cluster.after(RETENTION_MS // 2)
    await cluster.move()
    assert await cluster.after(RETENTION_MS // 2 - 1) == BOTH
    assert await cluster.after(1) == ["new-0"]
    await cluster.move()
    assert await cluster.after(10 * RETENTION_MS) == ["new-0"]


@protocols
async def test_retention_counts_from_when_the_group_became_empty(cluster, protocol):
    await cluster.join(protocol)
    await cluster.commit("new")
    await cluster.after(10 * RETENTION_MS)
    await cluster.leave()
    for _ in range(3):
        assert await cluster.after(RETENTION_MS // 4) == ["new-0"]
        await cluster.move()
    assert await cluster.after(RETENTION_MS // 4 - 1) == ["new-0"]
    assert await cluster.has_group()
    assert await cluster.after(1) == []
    assert not await cluster.has_group()


@protocols
async def test_a_commit_to_an_empty_group_gets_the_whole_retention(cluster, protocol):
    await cluster.join(protocol)
    await cluster.commit()
    await cluster.leave()
    await cluster.after(RETENTION_MS - 1)
    await cluster.commit("old")
    assert await cluster.after(RETENTION_MS - 1) == ["old-0"]
    assert await cluster.has_group()
    assert await cluster.after(1) == []


@pytest.mark.parametrize("fields", [{"protocol_type": "connect"}, {"metadata": b"?"}])
async def test_nothing_expires_while_the_subscriptions_are_unknown(cluster, fields):
    await cluster.join("classic", **fields)
    await cluster.commit()
    assert await cluster.after(10 * RETENTION_MS) == BOTH
    await cluster.leave()
    assert await cluster.after(RETENTION_MS) == []


@pytest.mark.parametrize("is_promised", [False, True])
async def test_nothing_expires_while_a_member_joins(cluster, is_promised):
    await cluster.commit()
    await cluster.groups.join("g", join_request(requires_known_member_id=is_promised))
    assert await cluster.after(10 * RETENTION_MS) == BOTH


async def test_a_commits_own_retention_applies_unless_the_topic_is_subscribed(cluster):
    await cluster.join("classic")
    await cluster.commit(retention_ms=5000)
    await cluster.commit("old", partition=1, retention_ms=3 * RETENTION_MS)
    await cluster.commit("new", partition=1)
    assert len(await cluster.after(4999)) == 4
    assert await cluster.after(1) == ["new-0", "new-1", "old-1"]
    await cluster.after(RETENTION_MS)
    await cluster.leave()
    assert await cluster.after(0) == ["new-1", "old-1"]
    assert await cluster.after(RETENTION_MS) == ["old-1"]
    assert await cluster.has_group()
    assert await cluster.after(RETENTION_MS) == []


async def test_old_offsets_of_a_released_broker_get_the_whole_retention_once(cluster):
    await cluster.commit(topic_id=None, commit_timestamp_ms=0)
    assert await cluster.after(RETENTION_MS // 2) == BOTH
    await cluster.move()
    assert await cluster.after(RETENTION_MS // 2 - 1) == BOTH
    await cluster.join("classic")
    assert await cluster.after(1) == ["new-0"]


async def test_a_new_coordinator_gives_members_time_to_rejoin(cluster):
    await cluster.commit()
    cluster.time.now += 10 * RETENTION_MS
    await cluster.move()
    assert await cluster.after(REJOIN_MS - 1) == BOTH
    await cluster.join("classic")
    assert await cluster.after(1) == ["new-0"]


@pytest.mark.parametrize("wrong", ONE_WRONG_CLOCK, ids=str)
async def test_one_wrong_clock_expires_nothing(cluster, wrong):
    clock = ComparedClock(cluster.time)
    await cluster.move(clock)
    await cluster.commit("old")
    clock.shift(**wrong)
    await cluster.commit("new")
    assert await cluster.after(REJOIN_MS) == BOTH
    clock.shift()
    assert await cluster.after(REJOIN_MS) == BOTH


async def test_a_clock_that_was_never_compared_starts_no_retention(cluster):
    await cluster.move(CheckedClock(ManualClock(1)))
    await cluster.commit(topic_id=None)
    await cluster.move()
    assert await cluster.after(REJOIN_MS) == BOTH


async def test_a_commit_that_overtakes_the_deletion_is_kept(cluster, monkeypatch):
    await cluster.commit()
    expire = cluster.store.expire_offsets

    async def overtaken(*arguments):
        alone = MemberIdentity(member_id="")
        async with asyncio.timeout(60):
            assert not await cluster.groups.commit("g", alone, -1, [cluster.offset("new")])
        return await expire(*arguments)

    monkeypatch.setattr(cluster.store, "expire_offsets", overtaken)
    assert await cluster.after(RETENTION_MS) == ["new-0"]


async def test_a_member_that_joins_during_a_check_keeps_its_offsets(cluster, monkeypatch):
    await cluster.commit()
    due_offsets = cluster.store.due_offsets

    async def overtaken(*arguments):
        due = await due_offsets(*arguments)
        await cluster.join("classic")
        return due

    monkeypatch.setattr(cluster.store, "due_offsets", overtaken)
    assert await cluster.after(RETENTION_MS) == ["new-0"]


@protocols
async def test_an_empty_group_goes_once_it_has_no_pending_offsets(cluster, protocol):
    log, producer = cluster.store.transactions, ProducerIdentity(1, 1)
    await cluster.join(protocol)
    await cluster.after(0)
    await cluster.after(RETENTION_MS)
    await cluster.leave()
    fields = {"transactional_id": "x", "producer": producer, "timeout_ms": 1, "has_offsets": True}
    await log.put(Transaction(phase=TransactionPhase.ONGOING, **fields))
    assert await log.stage_offsets(
        "x", producer, "g", [cluster.offset("new")], cluster.coordination
    )
    await cluster.after(RETENTION_MS)
    assert await cluster.has_group()
    await log.put(replace(await log.get("x"), phase=TransactionPhase.PREPARE_ABORT))
    await cluster.after(0)
    assert not await cluster.has_group()


async def test_an_empty_share_group_stays(cluster):
    await cluster.groups.reset_shares("g", [])
    for _ in range(2):
        await cluster.after(RETENTION_MS)
    assert await cluster.has_group()


async def test_a_check_makes_no_call_for_groups_that_lose_nothing(cluster):
    await cluster.join("classic")
    await cluster.commit("new")
    await cluster.after(RETENTION_MS)
    for number in range(100):
        await cluster.store.commit_offsets(
            f"g{number}", [cluster.offset("old")], cluster.coordination
        )
    cluster.store.before_call = calls = Mock()
    await cluster.cleanup.run()
    assert calls.call_count == 3


async def test_a_failed_check_is_repeated(cluster):
    await cluster.commit()
    cluster.store.available = False
    with pytest.raises(UnavailableError):
        await cluster.after(RETENTION_MS)
    cluster.store.available = True
    assert await cluster.after(0) == []
