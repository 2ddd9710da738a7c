"""Which Python `make setup` takes. The interpreters are scripts that claim a version, and stop at `-m venv`."""

import re
import shutil
import subprocess
import sys

import pytest
from fixtures.deployment.members import ROOT

SCRIPT = """#!/bin/sh
if [ "$1" = -m ]; then echo "$0 $*" > created; exit 1; fi
exec {python} -Sc "import sys; sys.version_info = ({version}, 0)
$2"
"""


def make(folder, pythons, *arguments):
    """The command that creates the environment or, without one, what make prints."""
    (folder / "bin").mkdir()
    for name in ("bash", "uname"):
        (folder / "bin" / name).symlink_to(shutil.which(name))
    for name, version in pythons.items():
        file = folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(SCRIPT.format(python=sys.executable, version=version.replace(".", ",")))
        file.chmod(0o755)
    for name in ("requirements-dev.txt", "constraints.txt"):
        (folder / name).touch()
    done = subprocess.run(
        [shutil.which("make"), "-f", ROOT / "Makefile", "MEMBERS=", "demo", *arguments],
        cwd=folder,
        env={"PATH": str(folder / "bin")},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode != 0
    created = folder / "created"
    if created.exists():
        return created.read_text().strip().removeprefix(f"{folder}/bin/")
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    ("pythons", "arguments", "found"),
    [
        ({"bin/python3": "3.16"}, (), "python3 is 3.16"),
        ({"bin/python3": "3.9"}, (), "python3 is 3.9"),
        ({"bin/python3.14": "3.14", "bin/old": "3.13"}, ("PYTHON=old",), "old is 3.13"),
        ({}, (), "python3 does not run"),
        ({}, ("PYTHON=/no/python",), "/no/python does not run"),
    ],
)
def test_another_python_is_refused_in_one_line(tmp_path, pythons, arguments, found):
    [line] = make(tmp_path, pythons, *arguments).splitlines()
    assert re.search(f"Python 3.14 or 3.15.*{found}.*PYTHON=", line)
    assert not (tmp_path / ".venv").exists()


@pytest.mark.parametrize(
    ("pythons", "command"),
    [
        *(({"bin/python3": f"3.{minor}"}, "python3 -m venv .venv") for minor in (14, 15)),
        ({"bin/python3": "3.11", "bin/python3.15": "3.15"}, "python3.15 -m venv .venv"),
        ({"bin/python3": "3.15", "bin/python3.14": "3.14"}, "python3.14 -m venv .venv"),
        # pyenv has a shim for each installed version, which fails unless that one is selected.
        ({"bin/python3": "3.15", "bin/python3.14": "fails"}, "python3 -m venv .venv"),
        ({"bin/python3": "3.14", ".venv/bin/python": "3.14"}, "python3 -m venv .venv"),
        ({"bin/python3": "3.14", ".venv/bin/python": "3.11"}, "python3 -m venv --clear .venv"),
    ],
)
def test_a_supported_python_is_found_and_replaces_the_environment_of_another(
    tmp_path, pythons, command
):
    assert make(tmp_path, pythons) == command
