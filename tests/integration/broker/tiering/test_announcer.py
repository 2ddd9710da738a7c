"""A broker's announcements converge on its hosted partitions despite concurrent changes (SR-15)."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from aquifer_broker.tiering.manager.announcer import Announcer
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_client.services.health import HealthClient
from aquifer_core.errors import DeadlineExceededError, UnavailableError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log.partition_role import PartitionRole, TopicConfig
from aquifer_core.segment import RemotePartitionDeleteMetadata
from aquifer_core.state import RemotePartitionDeleteState
from aquifer_manager.domain.scheduling.tasks import TaskType
from aquifer_rpc.channel import connect
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.settings import GrpcClientSettings
from fixtures.manager.service import ManagerBench, manager_bench
from fixtures.manager.world import SimulatedLog, partition
from fixtures.network import TcpProxy
from fixtures.polling import eventually

_CONFIG = TopicConfig(
    remote_storage_enable=True,
    retention_ms=-1,
    retention_bytes=-1,
    local_retention_ms=-2,
    local_retention_bytes=-2,
    remote_log_copy_disable=False,
)


class Hosting:
    """The hosted partitions; `later` takes effect after the next read."""

    def __init__(self) -> None:
        self.now: Sequence[PartitionRole] = ()
        self.later: Sequence[PartitionRole] | None = None

    def roles(self, among) -> Sequence[PartitionRole]:
        looked_at = [role for role in self.now if among is None or role.topic_id_partition in among]
        if self.later is not None:
            self.now, self.later = self.later, None
        return looked_at


def _client(channel, benches, **options) -> ManagerClient:
    """Returns a client whose incarnation the benches' brokers report."""
    client = ManagerClient(channel, broker_id=1, incarnation=KafkaUuid.random(), **options)
    for bench in benches:
        bench.broker.incarnation = lambda: client.incarnation
    return client


@asynccontextmanager
async def _announcing(
    hosting: Hosting, data_dir: Path, *, are_deletions_recorded: bool = False
) -> AsyncIterator[tuple[Announcer, ManagerBench]]:
    async with (
        manager_bench(data_dir, task_interval_ms=3_600_000) as bench,
        connect(f"127.0.0.1:{bench.manager.server.port}") as channel,
    ):
        announcer = Announcer(
            _client(channel, [bench]),
            broker_log_address=lambda: bench.broker_address,
            hosted=hosting.roles,
            delete_when_stopped=lambda _: False,
            are_deletions_recorded=are_deletions_recorded,
        )
        yield announcer, bench


def _known(bench: ManagerBench) -> dict[TopicIdPartition, tuple[int, int]]:
    """Leader epoch and retention of each partition, as the manager knows them."""
    return {
        view.topic_id_partition: (view.leader_epoch, view.config.retention_ms)
        for view in bench.manager.manager.list_partitions()
    }


async def test_leadership_that_moves_while_settings_are_announced_is_announced_as_well(
    tmp_path: Path,
) -> None:
    """Otherwise the manager would keep using an old leader epoch, and nothing would be copied ever again."""
    hosting = Hosting()
    first, second = partition(number=0), partition(number=1)
    role = PartitionRole(topic_id_partition=first, is_leader=True, leader_epoch=0, config=_CONFIG)
    async with _announcing(hosting, tmp_path) as (announcer, bench):
        hosting.now = [role]
        await announcer.run_once()
        changed = replace(role, config=replace(_CONFIG, retention_ms=1000))
        hosting.now = [changed]
        hosting.later = [
            replace(changed, leader_epoch=1),
            replace(changed, topic_id_partition=second),
        ]
        announcer.changed()
        await announcer.run_once()
        announcer.changed()
        await announcer.run_once()
        assert _known(bench) == {first: (1, 1000), second: (0, 1000)}


async def test_recorded_deletions_prompt_the_manager_and_are_not_recorded_again(
    tmp_path: Path,
) -> None:
    """A late announcement would otherwise bring back the rows of a forgotten topic."""
    marked, forgotten = partition(number=0), partition(number=1)

    def mark(tip: TopicIdPartition) -> RemotePartitionDeleteMetadata:
        state = RemotePartitionDeleteState.DELETE_PARTITION_MARKED
        return RemotePartitionDeleteMetadata(
            topic_id_partition=tip, state=state, event_timestamp_ms=1, broker_id=-1
        )

    async with _announcing(Hosting(), tmp_path, are_deletions_recorded=True) as (announcer, bench):

        async def all_have_finished() -> bool:
            return not [deletion async for deletion in bench.metadata.list_partition_deletions()]

        await announcer.run_once()
        await bench.metadata.put_remote_partition_delete_metadata(mark(marked))
        announcer.delete_remote(marked)
        announcer.delete_remote(forgotten)
        await announcer.run_once()
        await eventually(all_have_finished)
        # This is refused once a deletion has been recorded and has started.
        await bench.metadata.put_remote_partition_delete_metadata(mark(forgotten))


async def test_segment_rolled_during_announcement_is_announced_too(
    tmp_path: Path,
) -> None:
    """Otherwise it would wait for the task's interval."""
    hosting = Hosting()
    tip = partition()
    hosting.now = [
        PartitionRole(topic_id_partition=tip, is_leader=True, leader_epoch=0, config=_CONFIG)
    ]
    async with _announcing(hosting, tmp_path) as (announcer, bench):
        bench.broker.add(SimulatedLog(tip))

        async def ran_after(runs: int) -> int:
            return await eventually(lambda: _copy_runs(bench) > runs and _copy_runs(bench))

        await announcer.run_once()
        runs = await ran_after(0)
        announcer.rolled(tip)
        telling = asyncio.create_task(announcer.run_once())
        await asyncio.sleep(0)
        announcer.rolled(tip)
        await telling
        runs = await ran_after(runs)
        await announcer.run_once()
        await ran_after(runs)


async def test_a_manager_that_a_broker_returns_to_has_no_old_roles_or_settings(tmp_path):
    """Otherwise it would delete records by a retention that was raised while the broker was away."""
    hosting, kept, stopped = Hosting(), partition(number=0), partition(number=1)
    role = PartitionRole(topic_id_partition=kept, is_leader=True, leader_epoch=0, config=_CONFIG)
    brief = replace(role, config=replace(_CONFIG, retention_ms=1000))
    async with (
        manager_bench(tmp_path / "a", zone="a", lease_ms=3_600_000) as near,
        manager_bench(tmp_path / "b", zone="b", lease_ms=3_600_000) as far,
        TcpProxy(near.manager.server.port) as path,
        connect(
            [path.address, f"127.0.0.1:{far.manager.server.port}"],
            settings=GrpcClientSettings(down_s=0.1),
            identity=ClusterIdentity(zone="a"),
        ) as channel,
    ):
        announcer = Announcer(
            _client(channel, [near, far]),
            broker_log_address=lambda: near.broker_address,
            hosted=hosting.roles,
            delete_when_stopped=lambda _: False,
        )
        hosting.now = [brief, replace(brief, topic_id_partition=stopped)]
        async with announcer.loop:
            await eventually(lambda: _known(near) == {kept: (0, 1000), stopped: (0, 1000)})
            await path.refuse()
            hosting.now = [role]
            announcer.changed()
            await eventually(lambda: _known(far) == {kept: (0, -1)})
            path.resume()
            await eventually(lambda: _known(near) == {kept: (0, -1)})


@pytest.fixture
async def registered(tmp_path):
    """Yields a client that has registered with the nearer of two managers, its channel, and the path there."""
    async with (
        manager_bench(tmp_path / "a", zone="a") as near,
        manager_bench(tmp_path / "b", zone="b") as far,
        TcpProxy(near.manager.server.port) as path,
    ):
        both = partial(
            connect,
            [path.address, f"127.0.0.1:{far.manager.server.port}"],
            settings=GrpcClientSettings(down_s=0.1, connect_timeout_s=60),
            identity=ClusterIdentity(zone="a"),
        )
        async with both() as channel, both() as reads:
            client = _client(channel, [near, far], reads=reads)
            for each in (channel, reads):
                await HealthClient(each, deadline_s=60).is_serving()
                await eventually(lambda each=each: each.address_for(b"broker 1") == path.address)
            await client.register(near.broker_address)
            yield client, channel, path


async def test_a_read_that_times_out_leaves_the_broker_with_its_manager(registered):
    """Each move drops the broker's roles and tasks, and has all of its partitions announced again."""
    client, _, path = registered
    path.pause()
    with pytest.raises(DeadlineExceededError):
        await client.find_offset(
            partition(), {0: 0}, 0, log_start_offset=0, local_log_start_offset=1, deadline_s=0.5
        )
    path.resume()
    assert not client.has_moved


async def test_settings_that_went_to_another_manager_call_for_a_new_registration(registered):
    """The first manager may be back before the announcer looks, and would keep the former retention."""
    client, channel, path = registered
    await path.refuse()
    await eventually(lambda: client.has_moved)
    await client.change_configs({partition().topic_id: _CONFIG})
    path.resume()
    await eventually(lambda: channel.address_for(b"broker 1") == path.address)
    assert client.has_moved
    await client.register("127.0.0.1:1")
    assert not client.has_moved


async def test_a_manager_that_its_broker_has_left_expires_nothing(tmp_path):
    tip = partition()
    async with manager_bench(tmp_path, lease_ms=3_600_000) as bench:
        bench.broker.add(SimulatedLog(tip))
        await bench.register()
        await bench.lead(tip)
        expire = partial(bench.manager.manager.run_task, tip, TaskType.EXPIRATION, dry_run=True)
        await expire()
        bench.broker.incarnation = lambda: str(KafkaUuid.random())
        with pytest.raises(UnavailableError, match="has turned to another manager"):
            await expire()
        await eventually(lambda: not _known(bench))


def _copy_runs(bench: ManagerBench) -> int:
    """How often the copy task has run; 0 while it does."""
    [copies] = [each for each in bench.manager.task_states() if each.key.type is TaskType.COPY]
    return 0 if copies.running else copies.runs


async def test_a_change_of_one_partition_is_announced_without_comparing_the_others(tmp_path):
    hosting = Hosting()
    first, second, third = (
        PartitionRole(
            topic_id_partition=partition(number=n), is_leader=True, leader_epoch=0, config=_CONFIG
        )
        for n in range(3)
    )
    async with _announcing(hosting, tmp_path) as (announcer, bench):
        hosting.now = [first, second]
        await announcer.run_once()
        hosting.now = [replace(first, leader_epoch=1), third]
        announcer.changed(second.topic_id_partition)
        announcer.changed(third.topic_id_partition)
        await announcer.run_once()
        epochs = {tip.partition: epoch for tip, (epoch, _) in _known(bench).items()}
        assert epochs == {0: 0, 2: 0}


async def test_a_log_start_that_is_pending_at_a_shutdown_is_recorded(tmp_path):
    hosting, tip = Hosting(), partition()
    hosting.now = [
        PartitionRole(topic_id_partition=tip, is_leader=True, leader_epoch=0, config=_CONFIG)
    ]
    async with _announcing(hosting, tmp_path) as (announcer, bench):
        await announcer.run_once()
        announcer.log_start_raised(tip, 0, 7)
        await announcer.flush_log_starts()
        hosting.now = []
        announcer.changed()
        await announcer.run_once()
        assert await eventually(lambda: bench.metadata.earliest_log_offset(tip)) == 7
