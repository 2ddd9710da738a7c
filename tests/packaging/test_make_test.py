"""`make test`, `make test-slow` and `make test-wide` together run every test once."""

import os
import re
import shutil
import subprocess

from fixtures.deployment.members import ROOT

# One test of each kind, since collecting the whole suite five times takes minutes.
SAMPLES = {
    "unit/test_a.py": "from pytest import mark\ndef test_quick(): pass\n"
    "@mark.slow\ndef test_needs_a_program(minio_server): pass",
    "e2e/test_g.py": "import pytest\npytestmark = pytest.mark.wide\ndef test_wide_module(): pass",
    "unit/test_b.py": "import pytest\n@pytest.mark.alone\ndef test_alone(): pass",
    "e2e/test_main_job.py": "def test_main_job(): pass",
    "e2e/test_c.py": "def test_slow_folder(): pass",
    "e2e/test_e.py": "def test_on_a_cloud(emulator): pass",
    "unit/test_f.py": "from pytest import mark\n@mark.wide\ndef test_wide(): pass\n"
    "@mark.wide\n@mark.alone\ndef test_wide_alone(): pass",
    "soak/test_d.py": "def test_soak(): pass",
    "conftest.py": "pytest_plugins = ['scheduling']",
}


def collected(folder, target):
    argv = ["make", "--assume-old=setup", target, "ARGS=--collect-only -q"]
    output = subprocess.check_output(
        argv, cwd=folder, env=os.environ | {"MAKEFLAGS": ""}, text=True, timeout=280
    )
    return sorted(re.findall(r"^tests/.*::test_(\w+)", output, re.MULTILINE))


def test_the_three_targets_partition_the_suite(tmp_path):
    for name, text in SAMPLES.items():
        (tmp_path / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tests" / name).write_text(text)
    shutil.copy(ROOT / "tests/fixtures/runner/scheduling.py", tmp_path / "tests")
    for name in ("Makefile", "pyproject.toml", ".venv"):
        (tmp_path / name).symlink_to(ROOT / name)
    assert collected(tmp_path, "test") == ["main_job", "quick"]
    assert collected(tmp_path, "test-slow") == ["needs_a_program", "slow_folder"]
    assert collected(tmp_path, "test-wide") == [
        "alone",
        "on_a_cloud",
        "wide",
        "wide_alone",
        "wide_module",
    ]
