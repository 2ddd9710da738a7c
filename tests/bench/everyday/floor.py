"""The yardstick for the servers' CPU time: a minimal Python broker without a store, a database or
RPCs, under the same clients.

AQUIFER_BENCH_FLOOR names that program. It gets the name of a load as its argument and runs the load
by itself. Its last line ends with a JSON object, whose `cores` are those that it used.
"""

import asyncio
import json
import os
import sys
import tempfile
from pathlib import Path

FLOOR_LOAD = "paced_1000p"
_PROGRAM_VARIABLE = "AQUIFER_BENCH_FLOOR"
_TIMEOUT_S = 300


async def measure_floor():
    """The floor's cores, or None if no program is named."""
    if not (program := os.environ.get(_PROGRAM_VARIABLE)):
        return None
    argv = sys.executable, os.path.abspath(program), FLOOR_LOAD  # noqa: ASYNC240
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        (Path(folder) / "build").mkdir()  # for figures of its own
        process = await asyncio.create_subprocess_exec(
            *argv, cwd=folder, stdout=asyncio.subprocess.PIPE
        )
        try:
            output, _ = await asyncio.wait_for(process.communicate(), _TIMEOUT_S)
        finally:
            if process.returncode is None:
                process.kill()
    if process.returncode or b"{" not in output:
        raise RuntimeError(f"{program} ended with code {process.returncode} and without figures")
    return json.loads(output[output.rindex(b"{") :])["cores"]
