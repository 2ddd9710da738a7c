"""`.ci/run` shows every failure in one run, with what is needed to understand it."""

import os
import re
import shutil
import subprocess
import sys

import pytest
from fixtures.deployment.members import ROOT

SAMPLE = """
import os

def test_passes(): pass

def test_fails(tmp_path):
    logs = tmp_path / "cluster/logs"
    logs.mkdir(parents=True)
    (logs / "broker-1.log").write_text("the cause")
    (logs / "stopped-earlier.log").touch()
    os.utime(logs / "stopped-earlier.log", (0, 0))
    raise ValueError("the symptom")
"""


def run(folder, *argv, **variables):
    return subprocess.run(
        argv,
        cwd=folder,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )


@pytest.mark.parametrize("failing", [None, "check", "test", "test-slow", "budget"])
def test_every_step_runs_and_any_failure_fails_the_run(tmp_path, failing):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    for installer in ("install-programs", "build_jars.py"):
        (tmp_path / ".ci" / installer).write_text("")
    (tmp_path / ".ci/budget.py").write_text(f"raise SystemExit({failing == 'budget'})")
    (tmp_path / ".venv").symlink_to(ROOT / ".venv")
    (tmp_path / "Makefile").write_text(
        f"setup check test test-slow:\n\t@echo ran $@; test $@ != {failing}"
    )
    ended = run(tmp_path, "bash", ".ci/run", MAKEFLAGS="")
    assert re.findall("^ran (.*)", ended.stdout, re.M) == ["setup", "check", "test", "test-slow"]
    failed = re.findall(r"FAILED  (?:make |.*\.ci/)([\w-]+)", ended.stdout)
    assert failed == ([failing] if failing else [])
    assert ended.returncode == bool(failing), ended.stderr


def test_a_failure_is_reported_with_its_own_frames_and_process_logs(tmp_path):
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    plugins = ("-pxdist", "-pfixtures.runner.process_logs", "-pfixtures.runner.short_tracebacks")
    options = ("-n1", "--tb=native", "--junitxml=reports/slow.xml", "--basetemp=temporary")
    argv = (sys.executable, "-m", "pytest", "--disable-plugin-autoload", *plugins, *options)
    output = run(tmp_path, *argv, PYTHONPATH=str(ROOT / "tests")).stdout
    assert re.findall(r'File ".*", line \d+, in (.*)', output) == ["test_fails"], output
    [log] = (tmp_path / "reports").rglob("*.log")
    assert log.read_text() == "the cause"
    assert str(log) in output

    summary = run(tmp_path, sys.executable, ROOT / ".ci/summary.py", "reports").stdout
    assert " s  test_sample::test_passes\n" in summary
    assert re.search(r"^Time by folder.*\n +\d+ s +2 tests  test_sample$", summary, re.M)
    assert summary.endswith("1 of 2 tests failed\ntest_sample::test_fails\n")


@pytest.mark.parametrize(
    ("jvms", "verdict"),
    [
        ((1, 2), "slow tests started 3 of at most 3 jvms\n"),
        ((2, 2), "4 of at most 3 jvms: make room, as .ci/budget.toml says\n     4  test_a\n"),
        ((), "0 of at most 3 jvms: the tests did not run, or their starts were not counted\n"),
    ],
)
def test_the_budget_holds_only_up_to_its_limit_and_with_evidence(tmp_path, jvms, verdict):
    shutil.copy(ROOT / ".ci/budget.py", tmp_path)
    (tmp_path / "budget.toml").write_text("[quick]\njvms = 0\n[slow]\njvms = 3")
    case = '<testcase classname="test_a"><property name="jvms" value="{}"/></testcase>'
    (tmp_path / "slow.xml").write_text(f"<testsuite>{''.join(map(case.format, jvms))}</testsuite>")
    ended = run(tmp_path, sys.executable, "budget.py", ".")
    assert ended.stdout.endswith(verdict), ended.stderr
    assert ended.returncode == (sum(jvms) != 3)
