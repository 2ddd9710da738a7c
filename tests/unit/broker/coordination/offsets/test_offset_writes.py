"""All writes of a group's offsets are serialised."""

import asyncio
from collections.abc import Sequence

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.classic.coordinator import GroupCoordinator
from aquifer_broker.coordination.classic.values import GroupSettings, JoinRequest, MemberIdentity
from aquifer_broker.coordination.group_placement import GroupPlacement
from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    ClusterUpdate,
    Coordination,
    GroupOffset,
)
from kio.schema.errors import ErrorCode

ALONE = MemberIdentity(member_id="")
JOIN = JoinRequest(
    identity=ALONE,
    client_id="c",
    client_host="h",
    session_timeout_ms=1_000_000,
    rebalance_timeout_ms=10_000,
    protocol_type="consumer",
    protocols=(("range", b""),),
)


class HeldStore:
    """Keeps the offsets of one group, and delays writes until released, like a stalled network."""

    def __init__(self) -> None:
        self.offsets: dict[int, int] = {}
        self.arrived = asyncio.Event()
        self.go = asyncio.Event()
        self.go.set()

    async def commit_offsets(
        self,
        group_id: str,
        offsets: Sequence[GroupOffset],
        coordination: Coordination | None = None,
    ) -> None:
        await self._held()
        self.offsets |= {each.partition: each.offset for each in offsets}

    async def delete_offsets(
        self,
        group_id: str,
        partitions: Sequence[tuple[str, int]] | None,
        coordination: Coordination | None = None,
    ) -> None:
        await self._held()
        self.offsets.clear()

    async def has_offsets(self, group_id: str) -> bool:
        return bool(self.offsets)

    async def _held(self) -> None:
        go = self.go
        self.arrived.set()
        await go.wait()

    def hold_next(self) -> asyncio.Event:
        """Holds only the next write, until the returned gate opens."""
        self.arrived.clear()
        self.go = asyncio.Event()
        return self.go

    async def held(self) -> None:
        """Returns once the next write waits."""
        async with asyncio.timeout(60):
            await self.arrived.wait()
        self.go = asyncio.Event()
        self.go.set()


class Groups:
    """A coordinator over such a store."""

    def __init__(self) -> None:
        self.store = HeldStore()
        self.view = ClusterView()
        self.coordinator = GroupCoordinator(
            placement=GroupPlacement(node_id=1, view=self.view),
            view=self.view,
            offsets=self.store,
            settings=GroupSettings(initial_rebalance_delay_ms=0),
        )
        broker = BrokerInfo(broker_id=1, incarnation="i")
        self.view.apply(ClusterUpdate(version=1, is_snapshot=True, brokers=(broker,)))

    async def commit(
        self,
        offset: int,
        member: MemberIdentity = ALONE,
        generation: int = -1,
        partition: int = 0,
    ) -> ErrorCode:
        value = GroupOffset(topic="t", partition=partition, offset=offset)
        return await self.coordinator.commit("g", member, generation, [value])

    def committed(self) -> list[int]:
        return list(self.store.offsets.values())

    async def pass_loop(self) -> None:
        """Runs the event loop until it is idle."""
        for _ in range(20):
            await asyncio.sleep(0)


async def test_a_commit_that_hangs_does_not_overwrite_the_one_after_it() -> None:
    groups = Groups()
    go = groups.store.hold_next()
    first = asyncio.create_task(groups.commit(10))
    await groups.store.held()
    second = asyncio.create_task(groups.commit(20))
    await groups.pass_loop()
    go.set()
    assert [await first, await second] == [ErrorCode.none, ErrorCode.none]
    assert groups.committed() == [20]


async def test_commits_of_other_partitions_do_not_wait_for_one_that_hangs() -> None:
    groups = Groups()
    go = groups.store.hold_next()
    hanging = asyncio.create_task(groups.commit(10))
    await groups.store.held()
    assert await groups.commit(20, partition=1) is ErrorCode.none
    assert not hanging.done()
    go.set()
    assert await hanging is ErrorCode.none
    assert sorted(groups.committed()) == [10, 20]


async def test_a_member_that_was_replaced_while_its_commit_waited_does_not_commit() -> None:
    groups = Groups()
    coordinator = groups.coordinator
    joined = await coordinator.join("g", JOIN)
    member = MemberIdentity(member_id=joined.member_id)
    assert await groups.commit(10, member, joined.generation_id) is ErrorCode.rebalance_in_progress
    go = groups.store.hold_next()
    coordinator.leave("g", [member])
    first = asyncio.create_task(groups.commit(10))
    await groups.store.held()
    late = asyncio.create_task(groups.commit(5, member, joined.generation_id))
    await groups.pass_loop()
    go.set()
    assert await first is ErrorCode.none
    assert await late is ErrorCode.unknown_member_id
    assert groups.committed() == [10]


async def test_group_deletion_spares_concurrently_joining_members() -> None:
    groups = Groups()
    coordinator = groups.coordinator
    await groups.commit(10)
    go = groups.store.hold_next()
    deleting = asyncio.create_task(coordinator.delete("g"))
    await groups.store.held()
    joined = await coordinator.join("g", JOIN)
    assert joined.error is ErrorCode.none
    member = MemberIdentity(member_id=joined.member_id)
    go.set()
    assert await deleting is ErrorCode.none
    assert coordinator.heartbeat("g", member, joined.generation_id) is ErrorCode.none
    coordinator.close()
