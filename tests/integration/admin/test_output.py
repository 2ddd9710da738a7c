"""A failure to write the output is reported in one line."""

import asyncio
import os
import sys
from pathlib import Path

import pytest
from fixtures.closed_port import CLOSED_ADDRESS

_FULL = Path("/dev/full")


async def status(stdout: int, *options: str) -> tuple[int | None, str]:
    """Exit code and standard error of `aquifer status` with no service running."""
    nobody = [f"--{role}={CLOSED_ADDRESS}" for role in ("metadata", "manager", "storage")]
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "aquifer_admin", "status", *nobody, *options),
        stdout=stdout,
        stderr=asyncio.subprocess.PIPE,
    )
    _, err = await process.communicate()
    return process.returncode, err.decode()


@pytest.mark.skipif(not _FULL.exists(), reason="no device that is always full")
@pytest.mark.parametrize("options", [(), ("--json",)])
async def test_a_full_disk_is_reported(options: tuple[str, ...]) -> None:
    full = os.open(_FULL, os.O_WRONLY)
    try:
        code, err = await status(full, *options)
    finally:
        os.close(full)
    assert (code, err) == (1, "aquifer: standard output: No space left on device\n")


async def test_closed_pipe_prints_no_error() -> None:
    reading, writing = os.pipe()
    os.close(reading)
    try:
        code, err = await status(writing, "--json")
    finally:
        os.close(writing)
    assert (code, err) == (1, "")
