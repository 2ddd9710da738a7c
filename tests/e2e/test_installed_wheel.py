"""The root wheel alone provides every command. The demo and the tutorial run from it outside the checkout."""

import re
import subprocess
import sys
import sysconfig
import venv
from importlib.metadata import distributions
from pathlib import Path

import pytest
from aquifer_core import __version__
from fixtures.deployment.members import ROOT, members
from fixtures.deployment.reader import reader_in
from packaging.requirements import Requirement

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group("wheel"), pytest.mark.timeout(600)]


def run(*argv, cwd, exit_code=0):
    result = subprocess.run(argv, cwd=cwd, capture_output=True, text=True, timeout=500, check=False)
    assert result.returncode == exit_code, result.stdout + result.stderr
    return result.stderr if exit_code else result.stdout


def site_packages(prefix):
    return Path(sysconfig.get_path("purelib", "venv", {"base": prefix}))


@pytest.fixture(scope="module")
def prefix(tmp_path_factory):
    """A new environment with the wheel. Third-party packages are linked in, so no index is needed."""
    folder = tmp_path_factory.mktemp("wheel")
    venv.create(folder, symlinks=True)
    for entry in site_packages(sys.prefix).iterdir():
        if "aquifer" not in entry.name:
            (site_packages(folder) / entry.name).symlink_to(entry)
    (folder / "bin/weed").symlink_to(Path(sys.prefix, "bin/weed"))
    offline = ("--no-index", "--no-build-isolation", "--no-compile", "--disable-pip-version-check")
    run(folder / "bin/python", "-m", "pip", "install", *offline, ROOT, cwd=folder)
    return folder


def test_it_requires_all_third_party_packages_and_no_member(prefix):
    [suite] = distributions(name="aquifer-suite", path=[str(site_packages(prefix))])
    expected = {name for member in members().values() for name in member.requirements}
    assert {Requirement(text).name for text in suite.requires} == expected - members().keys()


@pytest.mark.parametrize("command", [name for each in members().values() for name in each.scripts])
def test_every_command_reports_its_version(prefix, command):
    assert run(prefix / "bin" / command, "--version", cwd=prefix) == f"{command} {__version__}\n"


def test_it_holds_the_consoles_templates_and_static_files(prefix):
    def files(package):
        found = (*package.glob("web/templates/*"), *package.glob("web/static/*"))
        return {each.relative_to(package) for each in found}

    installed = files(site_packages(prefix) / "aquifer_admin")
    assert (
        installed
        == files(ROOT / "clients/admin/src/aquifer_admin")
        > {Path("web/static/console.css")}
    )


def test_the_demo_tiers_a_little_data_fails_over_and_shows_a_fetch(prefix, tmp_path):
    demo = (prefix / "bin/aquifer-standalone", "demo", "--megabytes=1", "--data=kept")
    output = run(*demo, cwd=tmp_path)
    assert int(re.search(r"read from the object store: .*?\((\d+)%\)", output)[1]) > 50
    assert re.search(r"replication factor 3.*kill -9 broker.*consumed", output, re.S)
    assert "aquifer-broker remote read" in output
    assert "already holds a cluster" in run(*demo, cwd=tmp_path, exit_code=1)


async def test_the_readme_and_the_tutorial_do_what_they_say(prefix, tmp_path, monkeypatch):
    monkeypatch.delenv("AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S")
    start, *rest = (ROOT / "docs/tutorial.md").read_text().split("\n## ")[1:]
    [hello] = re.findall(r"^```sh\n(.*?)^```", (ROOT / "README.md").read_text(), re.M | re.S)
    async with reader_in(tmp_path, prefix / "bin") as reader:
        await reader.follow(start)
        assert (await reader.run(hello)).endswith("\nfirst record\n")
        for section in rest:
            await reader.follow(section)
        assert reader.visited >= {"", "topics", "traces"}
        assert reader.output.startswith("stopped")
