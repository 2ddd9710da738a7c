"""A broker keeps a group only while it is continuously its coordinator, and only then writes its offsets."""

import asyncio
import itertools
from unittest.mock import AsyncMock

import pytest
from aquifer_broker.cluster.ports import ConfigResource
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.classic.coordinator import GroupCoordinator
from aquifer_broker.coordination.classic.values import GroupSettings, JoinRequest, MemberIdentity
from aquifer_broker.coordination.group_placement import GroupPlacement, GroupRefusedError
from aquifer_broker.coordination.offset_cleanup import OffsetCleanup
from aquifer_broker.coordination.placement import coordinator_of
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.errors import ConcurrentUpdateError, UnavailableError
from fixtures.broker.cluster_steps import configure, new_process, snapshot, stop
from fixtures.broker.logs import ManualClock
from kio.schema.errors import ErrorCode

HERE, OTHER = 1, 2
JOIN = JoinRequest(
    identity=MemberIdentity(member_id=""),
    client_id="c",
    client_host="h",
    session_timeout_ms=1_000_000,
    rebalance_timeout_ms=1_000_000,
    protocol_type="consumer",
    protocols=(("range", b""),),
)


def group_of(broker_id: int) -> str:
    """A group that the broker coordinates when both live."""
    names = (f"g-{number}" for number in itertools.count())
    return next(name for name in names if coordinator_of(name, (HERE, OTHER)) == broker_id)


MOVING, STAYING = group_of(OTHER), group_of(HERE)


class Cluster:
    """Two brokers; the one under test refreshes its view only on request."""

    def __init__(self, store) -> None:
        self.store = store
        self._process = new_process(HERE)
        self.view = ClusterView()
        self.placement = GroupPlacement(node_id=HERE, view=self.view)
        self.groups = GroupCoordinator(
            placement=self.placement,
            view=self.view,
            offsets=self.store,
            settings=GroupSettings(initial_rebalance_delay_ms=0),
        )
        self.members: dict[str, tuple[MemberIdentity, int]] = {}

    async def register(self) -> None:
        """This broker gets a lease."""
        lease = await self.store.register_broker(self._process)
        self.placement.registered_as(lease.broker_epoch)

    async def other_comes(self) -> None:
        """The other broker gets a lease."""
        await self.store.register_broker(new_process(OTHER))

    async def look(self) -> None:
        """Refreshes this broker's view."""
        self.view.apply(await snapshot(self.store))

    async def begin(self) -> Cluster:
        """This broker is alone and has a member in both groups."""
        await self.register()
        await self.look()
        for group_id in (MOVING, STAYING):
            joined = await self.groups.join(group_id, JOIN)
            assert joined.error is ErrorCode.none
            member = MemberIdentity(member_id=joined.member_id)
            self.members[group_id] = member, joined.generation_id
        return self

    def known(self, group_id: str) -> bool:
        """Whether the group's member is still known."""
        return self.groups.heartbeat(group_id, *self.members[group_id]) is ErrorCode.none

    async def commit(self, offset: int, group_id: str = MOVING) -> ErrorCode:
        """Commits as a consumer without group membership."""
        value = GroupOffset(topic="t", partition=0, offset=offset)
        return await self.groups.commit(group_id, MemberIdentity(member_id=""), -1, [value])

    async def stored(self, group_id: str = MOVING) -> list[int]:
        return [each.offset for each in await self.store.fetch_offsets(group_id, None)]


async def test_group_resets_after_unobserved_coordinator_change(cluster_metadata) -> None:
    cluster = await Cluster(cluster_metadata).begin()
    await cluster.other_comes()
    await stop(cluster.store, OTHER)
    await cluster.look()
    assert not cluster.known(MOVING)
    assert cluster.known(STAYING)
    cluster.groups.close()


async def test_groups_reset_after_an_unobserved_broker_was_removed(cluster_metadata) -> None:
    cluster = await Cluster(cluster_metadata).begin()
    await cluster.other_comes()
    await stop(cluster.store, OTHER)
    await cluster.store.remove_broker(OTHER)
    await cluster.look()
    assert not cluster.known(MOVING)
    cluster.groups.close()


async def test_transient_broker_resets_a_group_only_once(cluster_metadata) -> None:
    cluster = await Cluster(cluster_metadata).begin()
    await cluster.other_comes()
    await cluster.look()
    assert cluster.placement.refusal(MOVING) is ErrorCode.not_coordinator
    await stop(cluster.store, OTHER)
    await cluster.look()
    joined = await cluster.groups.join(MOVING, JOIN)
    cluster.members[MOVING] = MemberIdentity(member_id=joined.member_id), joined.generation_id
    await configure(cluster.store, {"a": "b"}, ConfigResource.BROKER, "")
    await cluster.look()
    assert cluster.known(MOVING)
    assert cluster.known(STAYING)
    cluster.groups.close()


async def test_all_groups_reset_under_a_new_lease(cluster_metadata) -> None:
    cluster = await Cluster(cluster_metadata).begin()
    await stop(cluster.store, HERE)
    await cluster.register()
    await cluster.look()
    assert not cluster.known(MOVING)
    assert not cluster.known(STAYING)
    cluster.groups.close()


async def test_commit_under_expired_lease_is_rejected(cluster_metadata) -> None:
    cluster = Cluster(cluster_metadata)
    await cluster.register()
    await cluster.look()
    assert await cluster.commit(10) is ErrorCode.none
    await stop(cluster.store, HERE)
    assert await cluster.commit(11) is ErrorCode.not_coordinator
    assert await cluster.stored() == [10]


@pytest.mark.parametrize(
    ("group_id", "outcome"),
    [(STAYING, ErrorCode.none), (MOVING, ErrorCode.not_coordinator)],
)
async def test_commit_is_revalidated_after_new_broker_is_seen(
    cluster_metadata, group_id: str, outcome: ErrorCode
) -> None:
    cluster = Cluster(cluster_metadata)
    await cluster.register()
    await cluster.look()
    await cluster.other_comes()
    commit, has_answered = cluster.store.commit_offsets, asyncio.Event()

    async def noted_commit(*arguments):
        try:
            await commit(*arguments)
        finally:
            has_answered.set()

    cluster.store.commit_offsets = noted_commit
    committing = asyncio.create_task(cluster.commit(10, group_id))
    await has_answered.wait()
    for _ in range(20):
        await asyncio.sleep(0)
    assert not committing.done()
    await cluster.look()
    assert await committing is outcome
    assert await cluster.stored(group_id) == ([] if outcome else [10])


async def test_deletions_are_refused_as_commits_are(cluster_metadata) -> None:
    """Both DeleteGroups and the cleanup, which continues with other groups."""
    cluster = Cluster(cluster_metadata)
    await cluster.register()
    await cluster.look()
    clock = ManualClock()
    cleanup = OffsetCleanup(
        groups=cluster.groups,
        placement=cluster.placement,
        metadata=cluster.store,
        view=cluster.view,
        clock=clock,
        retention_ms=1000,
        rejoin_s=1,
    )
    await cluster.commit(10)
    await cleanup.run()
    clock.now += 2000
    await stop(cluster.store, HERE)
    await cleanup.run()
    with pytest.raises(GroupRefusedError):
        await cluster.groups.delete(MOVING)
    assert await cluster.stored() == [10]


async def test_idle_time_from_earlier_lease_does_not_expire_group(cluster_metadata) -> None:
    cluster = Cluster(cluster_metadata)
    await cluster.register()
    await cluster.look()
    clock = ManualClock()
    cleanup = OffsetCleanup(
        groups=cluster.groups,
        placement=cluster.placement,
        metadata=cluster.store,
        view=cluster.view,
        clock=clock,
        retention_ms=1000,
        rejoin_s=1,
    )
    await cluster.commit(10)
    await cleanup.run()
    clock.now += 2000
    await stop(cluster.store, HERE)
    await cluster.register()
    await cluster.look()
    await cleanup.run()
    assert await cluster.stored() == [10]


async def test_database_conflict_is_retriable(cluster_metadata) -> None:
    """Kafka's conflict code is for transactions, and consumers do not retry it."""
    cluster = Cluster(cluster_metadata)
    conflict = ConcurrentUpdateError("the database refused a conflicting transaction repeatedly")
    cluster.store.commit_offsets = AsyncMock(side_effect=conflict)
    await cluster.register()
    await cluster.look()
    with pytest.raises(UnavailableError):
        await cluster.commit(10)
