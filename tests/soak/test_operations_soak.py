"""An operator's actions among faults. `history.soak` describes the variables that change the schedule."""

import os

import pytest
from history.operations.run import run_operations
from history.operations.schedule import KINDS, random_steps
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
