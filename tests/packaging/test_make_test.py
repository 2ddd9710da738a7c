"""`make test` and `make test-slow` together run every test once, and CI calls both."""

import os
import re
import subprocess

from fixtures.deployment.members import ROOT


def collected(target, paths=""):
    argv = ["make", "--assume-old=setup", target, f"ARGS=--collect-only -q {paths}"]
    output = subprocess.check_output(
        argv, cwd=ROOT, env=os.environ | {"MAKEFLAGS": ""}, text=True, timeout=280
    )
    return [line for line in output.splitlines() if line.startswith("tests/") and "::" in line]


def test_the_two_targets_partition_the_suite():
    quick, slow = collected("test"), collected("test-slow")
    assert quick
    assert slow
    assert sorted(quick + slow) == sorted(collected("test", "tests"))


def test_ci_calls_the_checks_and_both_targets():
    called = re.findall(r"^(?:exec )?make (.+)", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    assert called == ["check", "test", "test-slow"]
