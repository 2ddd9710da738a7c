"""Many topics with histories of their own. `history.soak` describes the variables that change the schedule."""

import os

import pytest
from history.operations.lives.run import SHAPES, run_lives
from history.operations.lives.schedule import KINDS
from history.soak import CHOSEN, SEED, keep_logs

OPERATIONS = int(os.environ.get("AQUIFER_SOAK_FAULTS", "300"))


@pytest.mark.timeout(600 + 10 * OPERATIONS)
@pytest.mark.parametrize("shape", SHAPES)
async def test_no_life_of_a_topic_loses_a_record(tmp_path, capsys, shape):
    keep_logs(f"lives-{shape}", tmp_path)
    with capsys.disabled():
        assert await run_lives(tmp_path, shape, SEED, OPERATIONS, CHOSEN or KINDS) == {}
