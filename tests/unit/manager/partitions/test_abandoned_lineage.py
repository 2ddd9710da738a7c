"""Tasks after an election: epoch 0 copied offsets 0 to 599, and epoch 1 may have begun below that."""

import pytest
from aquifer_core.remote_log.lineage import lineage_entries
from aquifer_core.remote_log.partition_role import PartitionRole, TopicConfig
from aquifer_manager.domain.explain.reasons import WhyQuestion, WhyReason
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType
from fixtures.manager.tasks import TIP, TaskWorld
from fixtures.manager.world import SimulatedLog


async def _tiered_in_epoch_0(world: TaskWorld, log_start_offset: int = 0) -> None:
    log = world.leading()
    world.roll(log, 6)
    await world.copy()
    log.log_start_offset = log.local_log_start_offset = log_start_offset
    await world.expire()


def _successor(
    world: TaskWorld, epochs: dict[int, int], local_start: int, end: int
) -> SimulatedLog:
    log = SimulatedLog(
        TIP,
        epochs=lineage_entries(epochs),
        local_log_start_offset=local_start,
        log_end_offset=local_start,
    )
    world.broker.add(log)
    world.roll(log, (end - local_start) // 100)
    return world.leading(epoch=max(epochs))


@pytest.mark.parametrize("epochs", [{0: 0, 1: 100}, {0: 0, 1: 100, 2: 400}])
async def test_an_abandoned_log_start_deletes_no_new_record(
    world: TaskWorld, epochs: dict[int, int]
) -> None:
    """In the second lineage, no manager saw epoch 1."""
    await _tiered_in_epoch_0(world, log_start_offset=300)
    log = _successor(world, epochs, local_start=100, end=500)
    for _ in range(2):
        await world.copy()
        await world.expire()
        assert log.log_start_offset == 100
        world.restart()
        world.announce(log.leader_epoch)
    assert await world.metadata.earliest_log_offset(TIP) == 100
    for offset in range(100, 500, 100):
        epoch = max(each for each, start in epochs.items() if start <= offset)
        assert await world.metadata.remote_log_segment_metadata(TIP, epoch, offset)


async def test_a_leader_that_ends_below_an_abandoned_log_start_records_its_own(
    world: TaskWorld,
) -> None:
    await _tiered_in_epoch_0(world, log_start_offset=300)
    log = _successor(world, {0: 0, 1: 100}, local_start=0, end=200)
    await world.expire()
    log.log_start_offset = log.local_log_start_offset = 150
    await world.expire()
    assert await world.metadata.earliest_log_offset(TIP) == 150


async def test_a_log_start_of_the_own_lineage_holds_after_a_failover(world: TaskWorld) -> None:
    await _tiered_in_epoch_0(world, log_start_offset=300)
    log = _successor(world, {0: 0, 1: 600}, local_start=500, end=700)
    await world.expire()
    assert log.log_start_offset == await world.metadata.earliest_log_offset(TIP) == 300


@pytest.mark.parametrize(
    ("epochs", "end", "expected"),
    [({0: 0, 1: 100}, 500, 100), ({0: 0}, 100, 100), ({0: 0, 1: 400}, 500, 300)],
)
async def test_a_follower_applies_a_log_start_within_its_lineage(
    world: TaskWorld, epochs: dict[int, int], end: int, expected: int
) -> None:
    await _tiered_in_epoch_0(world, log_start_offset=300)
    log = SimulatedLog(TIP, leader=False, leader_epoch=1, epochs=lineage_entries(epochs))
    world.follower_broker.add(log).roll(end // 100)
    world.registry.follow(
        2, [PartitionRole(topic_id_partition=TIP, leader_epoch=1, config=TopicConfig())]
    )
    await world.follower_task.run(TaskKey(TIP, TaskType.FOLLOWER, 2))
    assert log.log_start_offset == expected


async def test_the_only_copy_before_the_divergence_is_kept_and_explained(world: TaskWorld) -> None:
    await _tiered_in_epoch_0(world)
    log = _successor(world, {0: 0, 1: 150}, local_start=150, end=350)
    await world.copy()
    await world.expire()
    assert log.highest_remote_offset == 349
    assert {(100, 199), (150, 249), (250, 349)} <= set(await world.finished())
    answers = {each.question: each for each in await world.explainer().explain_offset(TIP, 120)}
    assert answers[WhyQuestion.UNREADABLE].reason is WhyReason.READABLE
    assert "offsets up to 149 are in its lineage" in answers[WhyQuestion.NOT_DELETED].text
