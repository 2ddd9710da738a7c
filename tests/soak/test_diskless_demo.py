"""The diskless demo with its default input and with unusual files."""

import subprocess
import sys

import pytest

INPUTS = {
    "default": None,
    # Binary and empty lines, the longest record, and a partition without records.
    "unusual": b"\0\xff\xfe[/bold]\r\n\n" + b"a" * 990_000 + b"\n" + b"b" * 990_000,
}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", INPUTS)
def test_digests_match_and_the_wal_empties(tmp_path, name):
    command = [sys.executable, "-m", "aquifer_standalone", "demo-diskless", "--data=kept"]
    if INPUTS[name] is not None:
        (tmp_path / "[my] input").write_bytes(INPUTS[name])
        command += ["--input=[my] input", "--megabytes=1"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "coordinated, read from the new brokers" in done.stdout
    assert "all digests match and the WAL is empty" in done.stdout
