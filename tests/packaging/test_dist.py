"""`make dist`. The tutorial for Apache Kafka installs and runs its wheel and jar."""

import subprocess
import sys

import pytest
from aquifer_core import __version__
from fixtures.deployment.helm import render
from fixtures.deployment.members import ROOT
from fixtures.programs import require_program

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
        "privateNetwork": True,
        "links": {"existingSecret": "logins"},
        "broker": {"enabled": True},
        "zones": {"names": ["a"]},
    }
    assert render(chart=release / f"aquifer-{__version__}.tgz", **values) == render(**values)


def test_missing_tools_are_named_in_one_line_and_nothing_is_built(tmp_path):
    ended = subprocess.run(
        [sys.executable, ROOT / "deploy/dist.py", tmp_path / "dist", "--complete"],
        env={"PATH": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    [line] = ended.stderr.splitlines()
    assert ended.returncode == 1
    assert all(f"({name})" in line for name in ("javac", "mvn", "helm", "docker"))
    assert not list(tmp_path.iterdir())


def test_the_wheel_and_the_jar_need_no_helm(kafka_plugin, tmp_path):
    for name in ("javac", "mvn"):
        (tmp_path / name).symlink_to(require_program(name))
    argv = [sys.executable, ROOT / "deploy/dist.py", tmp_path / "dist"]
    ended = subprocess.run(
        argv, env={"PATH": str(tmp_path)}, capture_output=True, text=True, timeout=600, check=True
    )
    assert "The Helm chart is left out" in ended.stderr
    assert {each.suffix for each in (tmp_path / "dist").iterdir()} == {".whl", ".jar", ".txt", ""}
