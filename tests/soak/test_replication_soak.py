"""Random faults under traffic. AQUIFER_SOAK_SEED and AQUIFER_SOAK_FAULTS change the schedule."""

import os

import pytest
from history.faults import random_rounds
from history.run import run_history
from history.workloads import standard_workloads

SEED = int(os.environ.get("AQUIFER_SOAK_SEED", "1"))
FAULTS = int(os.environ.get("AQUIFER_SOAK_FAULTS", "200"))


@pytest.mark.timeout(600 + 20 * FAULTS)
async def test_no_acknowledged_record_is_lost_duplicated_or_reordered(tmp_path):
    assert await run_history(tmp_path, standard_workloads(), random_rounds(SEED, FAULTS)) == {}
