"""Runs with random faults.

AQUIFER_SOAK_SEED, AQUIFER_SOAK_FAULTS (a count) and AQUIFER_SOAK_KINDS (names from the run's schedule,
separated by commas) change the schedule. Process logs are kept in build/soak.
"""

import os
import shutil
from pathlib import Path

from history.run import run_history
from history.schedule import random_rounds

SEED = int(os.environ.get("AQUIFER_SOAK_SEED", "1"))
FAULTS = int(os.environ.get("AQUIFER_SOAK_FAULTS", "200"))
CHOSEN = os.environ.get("AQUIFER_SOAK_KINDS", "").replace(",", " ").split()


async def run_soak(name, data_dir, workloads, kinds, count=FAULTS, *, shards=1):
    """Returns the violations."""
    rounds = list(random_rounds(SEED, count, CHOSEN or kinds))
    keep_logs(name, data_dir)
    return await run_history(data_dir, workloads, rounds, shards=shards)


def keep_logs(name, data_dir):
    logs = Path(__file__).parents[2] / "build" / "soak" / f"{name}-seed-{SEED}"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    (data_dir / "logs").symlink_to(logs)
