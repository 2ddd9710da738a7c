"""`make dist`. The tutorial for Apache Kafka installs and runs its wheel and jar."""

import subprocess
import sys

import pytest
from aquifer_core import __version__
from fixtures.deployment.helm import render
from fixtures.deployment.members import ROOT

pytestmark = pytest.mark.timeout(900)


def test_it_holds_the_versioned_files_with_their_checksums_and_nothing_older(release):
    files = {
        f"aquifer_suite-{__version__}-py3-none-any.whl",
        f"aquifer-kafka-plugin-{__version__}.jar",
        f"aquifer-{__version__}.tgz",
        "constraints.txt",
    }
    assert {each.name for each in release.iterdir()} == files | {"SHA256SUMS"}
    check = ["sha256sum", "--strict", "-c", "SHA256SUMS"]
    checked = subprocess.check_output(check, cwd=release, text=True, timeout=60)
    assert {line.partition(":")[0] for line in checked.splitlines()} == files


def test_the_packaged_chart_renders_like_its_source(release):
    values = {
        "security": {"enabled": False},
        "links": {"existingSecret": "logins"},
        "broker": {"enabled": True},
        "zones": {"names": ["a"]},
    }
    assert render(chart=release / f"aquifer-{__version__}.tgz", **values) == render(**values)


def test_missing_tools_are_named_in_one_line_and_nothing_is_built(tmp_path):
    ended = subprocess.run(
        [sys.executable, ROOT / "deploy/dist.py", tmp_path / "dist"],
        env={"PATH": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    [line] = ended.stderr.splitlines()
    assert ended.returncode == 1
    assert all(f"({name})" in line for name in ("javac", "mvn", "helm"))
    assert not list(tmp_path.iterdir())
