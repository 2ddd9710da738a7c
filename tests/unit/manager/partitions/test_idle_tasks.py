"""The manager's work follows changes: idle partitions cost a fixed sweep, and every change still reaches its tasks."""

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress

import builders
import pytest
from aquifer_core.errors import AquiferError
from aquifer_core.fakes.remote_log_metadata import InMemoryRemoteLogMetadataManager
from aquifer_core.fakes.remote_storage import InMemoryRemoteStorageManager
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.partition_role import PartitionRole, RewriteConfig, TopicConfig
from aquifer_manager.app.capabilities import MetadataCapabilities
from aquifer_manager.app.parts import PartsFactory
from aquifer_manager.domain.partitions.batched_describes import BatchedBrokers
from aquifer_manager.domain.remote_log_manager import RemoteLogManager
from aquifer_manager.domain.retention.deletion_failures import DeletionFailures
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType
from aquifer_manager.settings import ManagerSettings
from fixtures.manager.indexes import remote_indexes
from fixtures.manager.telemetry import NoTelemetry
from fixtures.manager.world import (
    Fault,
    Faults,
    ListingBroker,
    SimulatedBroker,
    SimulatedBrokers,
    SimulatedLog,
    SteppedClock,
    faulty,
    partition,
    settle,
)

TIP = partition()
INTERVAL_S = 30
DAY_MS = 86_400_000
SWEPT = 50
REWRITE = RewriteConfig(
    segment_bytes=1 << 30,
    index_interval_bytes=4096,
    file_delete_delay_ms=60_000,
    compact=False,
    delete_retention_ms=DAY_MS,
    min_cleanable_dirty_ratio=0.5,
    min_compaction_lag_ms=0,
    max_compaction_lag_ms=DAY_MS,
)


class JumpingClock(SteppedClock):
    jump_ms = 0

    def now_ms(self) -> int:
        return super().now_ms() + self.jump_ms


class RewritableMetadata(InMemoryRemoteLogMetadataManager):
    """Gives the manager its rewrite tasks. No test has enough segments for a replacement."""

    async def replacement_obstacle(self, *_: object, **__: object) -> str:
        raise AssertionError("no rewrite is due")

    begin_replacement = commit_replacement = replacement_obstacle


class Cluster:
    """A manager with a leader and a follower. The test runs its loops."""

    def __init__(self) -> None:
        self.clock, self.faults = JumpingClock(), Faults()
        self.leader: SimulatedBroker = ListingBroker()
        self.follower = ListingBroker()
        calls = [
            "on_partition_leadership_changes",
            "partition_summaries",
            "update_remote_log_segment_metadata",
        ]
        self.metadata = faulty(RewritableMetadata, self.faults, calls, clock=self.clock)
        storage = InMemoryRemoteStorageManager()
        brokers = SimulatedBrokers(leader=self.leader, follower=self.follower)
        self.parts = PartsFactory(
            ManagerSettings(lease_ms=10**12),
            storage,
            self.metadata,
            BatchedBrokers(brokers, clock=self.clock),
            DeletionFailures(storage, None, clock=self.clock),
            capabilities=MetadataCapabilities.of(self.metadata),
            indexes=remote_indexes(self.metadata, storage, self.clock),
            clock=self.clock,
            telemetry=NoTelemetry(),
        ).build()
        self.manager = RemoteLogManager(self.parts)
        self.manager.register_broker(1, "one", "leader")
        self.manager.register_broker(2, "two", "follower")

    async def lead(self, tips: list[TopicIdPartition], segments: int = 0, **config: object) -> None:
        for tip in tips:
            self.leader.add(SimulatedLog(tip)).roll(segments)
        self.manager.on_leadership_change(1, "one", _roles(tips, **config), [])
        await self.finish_runs()

    async def idle_log(self, **config: object) -> SimulatedLog:
        """A log with two remote segments, whose tasks are idle."""
        await self.lead([TIP], 2, **config)
        await self.pass_intervals(3)
        assert await self.runs_in(3) == {}
        return self.leader.logs[TIP]

    async def finish_runs(self) -> None:
        while any(task.running or not task.next_run_in_ms for task in self.manager.task_states()):
            await settle(300)

    async def pass_intervals(self, count: int, *, sweep: bool = False) -> None:
        for _ in range(count):
            with suppress(AquiferError):
                await self.parts.observer.observe()
            if sweep:
                await self.parts.scheduler.sweep()
            await self.clock.advance(INTERVAL_S)
            await self.finish_runs()

    async def runs_in(self, intervals: int, *, sweep: bool = False) -> Counter[TaskType]:
        before = self._runs()
        await self.pass_intervals(intervals, sweep=sweep)
        return self._runs() - before

    async def remote_segments(self, tip: TopicIdPartition = TIP) -> int:
        return len([segment async for segment in self.metadata.list_remote_log_segments(tip)])

    def _runs(self) -> Counter[TaskType]:
        runs: Counter[TaskType] = Counter()
        for task in self.manager.task_states():
            runs[task.key.type] += task.runs
        return runs


def _roles(tips: list[TopicIdPartition], **config: object) -> list[PartitionRole]:
    return [
        PartitionRole(topic_id_partition=tip, leader_epoch=0, config=TopicConfig(**config))
        for tip in tips
    ]


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    made = Cluster()
    async with made.parts.scheduler:
        yield made


async def test_idle_partitions_cost_only_the_sweep(cluster: Cluster) -> None:
    tips = [partition(number=number) for number in range(600)]
    await cluster.lead(tips, rewrite=REWRITE)
    assert cluster.faults.calls.count("on_partition_leadership_changes") <= 10
    assert cluster.faults.calls.count("partition_summaries") <= 20
    cluster.leader.changed(*tips)
    assert await cluster.runs_in(1) == {}
    described, calls = cluster.leader.described, len(cluster.faults.calls)

    assert await cluster.runs_in(5) == {}
    assert (cluster.leader.described, len(cluster.faults.calls)) == (described, calls)
    assert set((await cluster.runs_in(2, sweep=True)).values()) == {2 * SWEPT}
    health = cluster.manager.task_health().values()
    assert {(kind.failing, kind.without_success_ms) for kind in health} == {(0, 0)}
    assert [lag.segments for lag in cluster.manager.lag_by_topic().values()] == [0]


async def test_the_sweep_finds_changes_that_were_never_listed(cluster: Cluster) -> None:
    tips = [partition(number=number) for number in range(2 * SWEPT)]
    await cluster.lead(tips)
    for log in cluster.leader.logs.values():
        log.roll(1)
    await cluster.pass_intervals(2, sweep=True)
    assert {await cluster.remote_segments(tip) for tip in tips} == {1}


async def test_appends_update_the_offsets_without_a_run_or_a_description(cluster: Cluster) -> None:
    log = await cluster.idle_log(retention_bytes=10**6)
    described = cluster.leader.described
    log.log_end_offset, log.local_only_bytes = 250, 1000
    cluster.leader.changed(TIP)
    assert await cluster.runs_in(2) == {}
    assert cluster.leader.described == described
    assert [view.log_end_offset for view in cluster.manager.list_partitions()] == [250]


async def test_a_roll_is_copied_although_its_heartbeat_and_a_listing_were_lost(
    cluster: Cluster,
) -> None:
    (await cluster.idle_log()).roll(1)
    cluster.leader.changed(TIP)
    cluster.leader.faults.inject("log_changes", Fault(after=True))
    await cluster.pass_intervals(2)
    assert await cluster.remote_segments() == 3


async def test_a_segment_is_copied_once_it_is_stable(cluster: Cluster) -> None:
    log = await cluster.idle_log()
    log.roll(1)
    log.last_stable_offset = 250
    cluster.leader.changed(TIP)
    await cluster.pass_intervals(2)
    assert [lag.segments for lag in cluster.manager.lag_by_topic().values()] == [1]
    log.last_stable_offset = 300
    await cluster.pass_intervals(1)
    assert await cluster.remote_segments() == 3


async def test_growth_of_the_active_segment_triggers_size_retention(cluster: Cluster) -> None:
    log = await cluster.idle_log(retention_bytes=10**6)
    log.local_only_bytes = 10**6
    cluster.leader.changed(TIP)
    await cluster.pass_intervals(1)
    assert await cluster.remote_segments() == 0


async def test_retention_runs_when_it_is_due(cluster: Cluster) -> None:
    await cluster.idle_log(retention_ms=20 * INTERVAL_S * 1000)
    assert await cluster.runs_in(13) == {}
    await cluster.pass_intervals(2)
    assert await cluster.remote_segments() == 0


async def test_retention_follows_a_jump_of_the_clock(cluster: Cluster) -> None:
    await cluster.lead([partition(number=number) for number in range(1, 2 * SWEPT)])
    await cluster.idle_log(retention_ms=DAY_MS)
    cluster.clock.jump_ms = DAY_MS
    await cluster.pass_intervals(1, sweep=True)
    assert await cluster.remote_segments() == 0


async def test_new_settings_reach_every_task(cluster: Cluster) -> None:
    await cluster.idle_log()
    config = TopicConfig(retention_ms=0)
    cluster.manager.on_topic_config_change({TIP.topic_id: config})
    assert (await cluster.runs_in(1)).keys() == {TaskType.COPY, TaskType.EXPIRATION}
    assert await cluster.remote_segments() == 0


async def test_a_follower_waits_for_the_copy_of_its_rolled_segment(cluster: Cluster) -> None:
    followed = cluster.follower.add(SimulatedLog(TIP, leader=False))
    cluster.manager.on_leadership_change(2, "two", [], _roles([TIP]))
    await cluster.finish_runs()
    assert await cluster.runs_in(2) == {}
    followed.roll(2)
    cluster.follower.changed(TIP)
    assert await cluster.runs_in(3) == {TaskType.FOLLOWER: 3}
    await cluster.idle_log()
    assert followed.highest_remote_offset == 199


async def test_a_copy_that_a_later_run_finishes_wakes_the_rewrite(cluster: Cluster) -> None:
    # Otherwise the first record of the log start would wake it.
    await cluster.metadata.update_earliest_log_offset(TIP, 0, 0)
    await cluster.lead([TIP], rewrite=REWRITE)
    cluster.leader.logs[TIP].roll(1)
    outage = Fault(times=10**6)
    cluster.faults.inject("update_remote_log_segment_metadata", outage)
    work, scheduler = cluster.parts.registry.require(TIP).work, cluster.parts.scheduler
    copy, rewrite = TaskKey(TIP, TaskType.COPY), TaskKey(TIP, TaskType.REWRITE)
    scheduler.due_now([copy])
    while not scheduler.states([copy])[0].consecutive_failures:
        await cluster.clock.advance(1)
    assert work.uncommitted
    assert (await scheduler.run_now(rewrite)).idle
    outage.times = 0
    assert TaskType.REWRITE in await cluster.runs_in(3)
    assert work.copied_offset == 99


async def test_expiration_finishes_a_roll_back_that_the_copy_task_began(cluster: Cluster) -> None:
    await cluster.idle_log()
    abandoned = builders.remote_segment(TIP, 200, 299)
    await cluster.metadata.add_remote_log_segment_metadata(abandoned)
    cluster.parts.registry.require(TIP).work.forget_remote_state()
    await cluster.parts.scheduler.run_now(TaskKey(TIP, TaskType.COPY))
    await cluster.pass_intervals(2)
    assert await cluster.remote_segments() == 2


@pytest.mark.parametrize("is_copy_disabled", [False, True])
async def test_a_leader_is_told_the_highest_remote_offset_until_it_takes_it(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, is_copy_disabled: bool
) -> None:
    """A broker takes no offset above its last stable one, and the rise of that is not a new layout."""
    log = await cluster.idle_log()
    config = TopicConfig(remote_log_copy_disable=is_copy_disabled)
    cluster.manager.on_topic_config_change({TIP.topic_id: config})

    async def take_nothing(*_: object, **__: object) -> int:
        return log.log_start_offset

    with monkeypatch.context() as lagging:
        lagging.setattr(cluster.leader, "update_remote_log_offsets", take_nothing)
        log.highest_remote_offset = 99
        cluster.leader.changed(TIP)
        await cluster.pass_intervals(3)
    await cluster.pass_intervals(2)
    assert log.highest_remote_offset == 199
    cluster.leader.changed(TIP)
    await cluster.pass_intervals(3)
    assert await cluster.runs_in(2) == {}
