"""The settings of the soak on Apache Kafka.

AQUIFER_SOAK_SEED, AQUIFER_SOAK_FAULTS (a count) and AQUIFER_SOAK_KINDS (names from the run's schedule,
separated by commas) change the schedule. Process logs are kept in build/soak.
"""

import os
import shutil
from pathlib import Path

SEED = int(os.environ.get("AQUIFER_SOAK_SEED", "1"))
CHOSEN = os.environ.get("AQUIFER_SOAK_KINDS", "").replace(",", " ").split()


def keep_logs(name, data_dir):
    logs = Path(__file__).parents[2] / "build" / "soak" / f"{name}-seed-{SEED}"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    (data_dir / "logs").symlink_to(logs)
