"""Remote retention while the manager's clock or the reference is wrong."""

import pytest
from aquifer_core.remote_log.partition_role import TopicConfig
from fixtures.faults.wrong_clocks import DAY_MS, ONE_WRONG_CLOCK, ComparedClock
from fixtures.manager.tasks import TaskWorld


@pytest.mark.parametrize("wrong", ONE_WRONG_CLOCK)
async def test_remote_segments_last_their_retention(world: TaskWorld, wrong) -> None:
    right = world.clock
    world.clock = ComparedClock(right, **wrong)
    world.restart()
    world.roll(world.leading(config=TopicConfig(retention_ms=7 * DAY_MS)), 2)
    assert len((await world.copy()).actions) == 2
    assert not (await world.expire()).actions
    await right.advance(16 * DAY_MS / 1000)
    assert len((await world.expire()).actions) == 2
