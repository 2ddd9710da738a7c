"""Random faults under traffic.

AQUIFER_SOAK_SEED, AQUIFER_SOAK_FAULTS (a count) and AQUIFER_SOAK_KINDS (names from `history.schedule.KINDS`,
separated by commas) change the schedule. Process logs are kept in build/soak.
"""

import os
import shutil
from pathlib import Path

import pytest
from history.run import run_history
from history.schedule import KINDS, random_rounds
from history.workloads import standard_workloads

SEED = int(os.environ.get("AQUIFER_SOAK_SEED", "1"))
FAULTS = int(os.environ.get("AQUIFER_SOAK_FAULTS", "200"))
CHOSEN = os.environ.get("AQUIFER_SOAK_KINDS", "").replace(",", " ").split() or KINDS


@pytest.mark.timeout(600 + 60 * FAULTS)
async def test_no_acknowledged_record_is_lost_duplicated_or_reordered(tmp_path, capsys):
    rounds = list(random_rounds(SEED, FAULTS, CHOSEN))
    logs = Path(__file__).parents[2] / "build" / "soak" / f"seed-{SEED}"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    (tmp_path / "logs").symlink_to(logs)
    with capsys.disabled():
        assert await run_history(tmp_path, standard_workloads(), rounds) == {}
