"""The run whose figures the manual shows, and the description of its machine."""

import os
import platform
import re
from datetime import UTC, datetime
from pathlib import Path

from aquifer_core import __version__
from bench.rounds import round_count

_WRITING = (
    *(
        f"everyday.{side}_{load}"
        for load in ("paced_30p", "unpaced_30p")
        for side in ("kafka", "classic", "coordinated", "minio")
    ),
    *("everyday.leader_paced_30p", "everyday.coordinated_paced_1000p"),
    *("near.waiting", "near.waiting_far"),
)
_OTHERS = ("kafka", "far.cold_1p", "far.seeks", "far.cold_64p", "membership", "rebuild", "link")
RUNS = {"manual": (*_WRITING, *_OTHERS), "writing": _WRITING}
"""The parts of the whole page, and those of its first section."""
_ALLOWED = ("AQUIFER_BENCH_PEER", "AQUIFER_BENCH_ROUNDS")


def check_environment(run):
    """Refuses a run without the peer, or with other loads than the manual describes."""
    if run == "manual" and not os.environ.get("AQUIFER_BENCH_PEER"):
        raise SystemExit("the manual compares with Aiven's plugin; set AQUIFER_BENCH_PEER")
    for name in os.environ:
        if name.startswith("AQUIFER_BENCH_") and name not in _ALLOWED:
            raise SystemExit(f"{name} changes a load that the manual describes; unset it")


def check_figures(figures):
    """Refuses a run in which a producer had errors, because its figures describe only the other writes."""
    if failed := [
        name for name, value in figures.items() if name.endswith("_errors_max") and value
    ]:
        raise SystemExit(f"producers had errors ({', '.join(failed)}); run on a quiet machine")


def description(run):
    """When and where the run was made. The keys of a run for one section begin with its name."""
    processor = Path("/proc/cpuinfo").read_text()
    named = re.search(r"^model name\s*: (.+)", processor, re.MULTILINE)
    described = {
        "version": __version__,
        "date": datetime.now(UTC).date().isoformat(),
        "processor": re.sub(r"\((R|TM)\)", "", named[1]) if named else platform.machine(),
        "cores": str(len(os.sched_getaffinity(0))),
        "sha": "them" if re.search(r"\bsha(_ni|2)\b", processor) else "none",
        "python": platform.python_version(),
        "repetitions": str(round_count()),
    }
    prefix = "" if run == "manual" else f"{run}_"
    return {prefix + key: value for key, value in described.items()}
