"""Retention is not planned while nothing can have expired (SR-10, SR-11, SR-17)."""

import pytest
from aquifer_core.errors import RemoteStorageUnavailableError
from aquifer_core.fakes.remote_log_metadata import InMemoryRemoteLogMetadataManager
from aquifer_core.remote_log.partition_role import TopicConfig
from aquifer_core.segment import RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType
from fixtures.manager.segments import Segment, batch, put
from fixtures.manager.tasks import TIP, TaskWorld
from fixtures.manager.world import START_MS, Fault, SimulatedLog, faulty

KEY = TaskKey(TIP, TaskType.EXPIRATION)
DAY_MS = 24 * 3_600_000
DELETING = RemoteLogSegmentState.DELETE_SEGMENT_STARTED


class WithoutSummaries(InMemoryRemoteLogMetadataManager):
    partition_summaries = None  # type: ignore[assignment]


def plans(world: TaskWorld) -> int:
    return world.faults.calls.count("list_retention_candidates")


async def make_idle(world: TaskWorld, count: int = 3, **config: int) -> SimulatedLog:
    """A partition with remote segments of which an expiration found nothing to delete."""
    log = world.leading(config=TopicConfig(**config))
    world.roll(log, count)
    while (await world.copy()).more_work:
        pass
    assert not (await world.expire()).actions
    return log


async def test_a_partition_with_nothing_to_delete_is_not_planned_again(
    world: TaskWorld,
) -> None:
    await make_idle(world, retention_ms=DAY_MS)
    before = plans(world)
    for _ in range(5):
        assert not (await world.expire()).actions
    assert plans(world) == before


async def test_without_any_segment_metadata_is_not_asked_for_a_plan(world: TaskWorld) -> None:
    world.leading()
    for _ in range(3):
        assert not (await world.expire()).actions
    assert plans(world) == 0


async def test_idle_partition_expires_by_time(world: TaskWorld) -> None:
    """SR-10: the oldest segment is deleted as soon as its newest record is old enough."""
    await make_idle(world, retention_ms=DAY_MS)
    await world.clock.sleep((START_MS + DAY_MS - world.clock.now_ms()) / 1000 - 1)
    assert not (await world.expire()).actions
    await world.clock.sleep(2)
    assert len((await world.expire()).actions) == 3


async def test_local_growth_triggers_size_retention(world: TaskWorld) -> None:
    """SR-11: the size of a log includes what is not remote."""
    log = await make_idle(world, retention_bytes=10_000_000)
    asked = plans(world)
    log.local_only_bytes = 10_000_000
    assert len((await world.expire()).actions) == 3
    assert plans(world) == asked + 1


@pytest.mark.parametrize("config", [TopicConfig(retention_ms=0), TopicConfig(retention_bytes=0)])
async def test_changed_retention_is_applied_at_once(world: TaskWorld, config: TopicConfig) -> None:
    await make_idle(world)
    world.announce(0, config)
    assert len((await world.expire()).actions) == 3


async def test_a_raised_log_start_is_seen_at_once(world: TaskWorld) -> None:
    """SR-25."""
    log = await make_idle(world)
    log.log_start_offset = log.local_log_start_offset = 200
    assert [each.reason for each in (await world.expire()).actions] == [
        "LOG_START_OFFSET_BREACH"
    ] * 2


async def test_own_copies_are_seen_at_once(world: TaskWorld) -> None:
    log = await make_idle(world)
    size_bytes = log.segments[0].size_bytes
    world.announce(0, TopicConfig(retention_bytes=3 * size_bytes))
    assert not (await world.expire()).actions
    world.roll(log, 2)
    await world.copy()
    assert len((await world.expire()).actions) == 2


async def test_external_change_is_seen_by_the_next_run(world: TaskWorld) -> None:
    """A deletion that another manager began is finished by this one."""
    await make_idle(world)
    other = await put(Segment(tip=TIP, batches=[batch(300)]), world.storage, world.metadata)
    deleting = RemoteLogSegmentMetadataUpdate(
        segment_id=other.segment_id, event_timestamp_ms=START_MS, state=DELETING, broker_id=1
    )
    await world.metadata.update_remote_log_segment_metadata(deleting)
    assert [each.reason for each in (await world.expire()).actions] == ["DELETE_UNFINISHED"]


async def test_a_run_fails_while_metadata_is_unavailable(world: TaskWorld) -> None:
    await make_idle(world)
    world.faults.inject("partition_summaries", Fault())
    with pytest.raises(RemoteStorageUnavailableError):
        await world.expire()
    assert not (await world.expire()).actions


async def test_a_plugin_without_summaries_is_asked_each_time(world: TaskWorld) -> None:
    """SR-4: summaries are optional in plugins."""
    methods = ["list_retention_candidates", "highest_offset_for_epoch"]
    world.metadata = faulty(WithoutSummaries, world.faults, methods, clock=world.clock)
    world.restart()
    await make_idle(world)
    asked = plans(world)
    assert not (await world.expire()).actions
    assert plans(world) == asked + 1
    assert world.faults.calls.count("highest_offset_for_epoch") == 1
