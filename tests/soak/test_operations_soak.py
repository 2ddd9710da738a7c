"""An operator's actions among faults. `history.soak` describes the variables that change the schedule."""

import os

import pytest
from aquifer_core.config.conversion import Phase, conversion_of
from aquifer_core.config.topic import is_coordinated
from fixtures.polling import eventually
from history import coordinators, faults
from history.cluster import RECOVERY_S
from history.operations import disasters, moves
from history.operations.actions import add_shard, convert
from history.operations.run import run_operations
from history.operations.schedule import KINDS, Step, random_steps
from history.soak import CHOSEN, SEED, keep_logs

OPERATIONS = int(os.environ.get("AQUIFER_SOAK_FAULTS", "300"))


@pytest.mark.timeout(600 + 60 * OPERATIONS)
@pytest.mark.parametrize(
    ("shape", "count"),
    [("mixed", OPERATIONS), ("disks", OPERATIONS // 3), ("stateless", OPERATIONS // 3)],
)
async def test_a_healthy_status_means_that_every_record_is_served(tmp_path, capsys, shape, count):
    keep_logs(f"operations-{shape}", tmp_path)
    with capsys.disabled():
        found = await run_operations(
            tmp_path, shape, list(random_steps(shape, SEED, count, CHOSEN or KINDS))
        )
    assert found == {}


@pytest.mark.timeout(600 + 60 * OPERATIONS)
@pytest.mark.parametrize(
    ("shape", "count"), [("mixed", OPERATIONS), ("stateless", OPERATIONS // 3)]
)
async def test_three_shards_serve_every_record(tmp_path, capsys, shape, count):
    keep_logs(f"operations-shards-{shape}", tmp_path)
    rounds = [
        [Step(add_shard, "coordinated", SEED), Step(disasters.lose_database, "database", SEED)],
        [Step(disasters.roll_new_shard_back, "database", SEED)],
        *random_steps(shape, SEED, count, CHOSEN or KINDS),
    ]
    with capsys.disabled():
        found = await run_operations(tmp_path, shape, rounds, shards=3)
    assert found == {}


def kill_in(phase, fault):
    """An operation that kills a process once the newest conversion is in a phase, or has ended."""

    async def operation(site, *_):
        async def leader_once_due():
            snapshot = await site.cluster.metadata.snapshot()
            [topic] = [each for each in snapshot.topics if each.name == site.convertible[-1]]
            conversion = conversion_of(topic.configs)
            is_due = (conversion and conversion.phase is phase) or is_coordinated(topic.configs)
            return is_due and topic.partitions[0].leader

        await fault(site.cluster, await eventually(leader_once_due, RECOVERY_S, 0.03), 1)

    operation.__name__ = f"{fault.__name__} in {phase or 'the end'}"
    return operation


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("phase", [Phase.TIERING, Phase.DRAINING, Phase.SEALED, None])
async def test_conversions_outlive_kills_in_every_phase(tmp_path, capsys, phase):
    keep_logs(f"conversions-{phase}", tmp_path)
    kills = (faults.kill, faults.kill_metadata, faults.kill_manager, coordinators.kill_coordinator)
    rounds = [
        [Step(convert, "new topic", SEED + number), Step(kill_in(phase, fault), "process", number)]
        for number, fault in enumerate(kills)
    ]
    with capsys.disabled():
        assert await run_operations(tmp_path, "mixed", rounds) == {}


@pytest.mark.timeout(1200)
async def test_links_and_promotions_outlive_kills_and_rebuilds(tmp_path, capsys):
    keep_logs("links", tmp_path)
    kinds = ("link", "promote", "kill_manager", "kill_metadata", "kill", "lose_database")
    rounds = [
        [Step(moves.link, "link", SEED), Step(disasters.lose_database, "database", SEED)],
        [Step(moves.promote, "link", SEED), Step(disasters.roll_database_back, "database", SEED)],
        [Step(moves.roll_promotion_back, "database", SEED)],
        *random_steps("stateless", SEED, 12, kinds),
    ]
    with capsys.disabled():
        assert await run_operations(tmp_path, "stateless", rounds) == {}
