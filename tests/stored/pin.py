"""`make pin-release`: installs a release from its commit, lets it write a data set, and stores that in `releases`."""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from stored.data_set import DataSet

_TESTS = Path(__file__).parents[1]
_ROOT = _TESTS.parent


def _git(*arguments):
    return subprocess.check_output(["git", "-C", _ROOT, *arguments])


def _installed(commit):
    checkout = _ROOT / "build/releases" / commit
    checkout.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", checkout], input=_git("archive", commit), check=True)
    python = Path(sys.executable).resolve()
    subprocess.run(["make", "-C", checkout, "setup", f"PYTHON={python}"], check=True)
    return checkout


def _write(checkout, scratch):
    """Runs the writer in the release's Python, and returns the folder of its output."""
    inherited = {name: text for name, text in os.environ.items() if not name.startswith("AQUIFER_")}
    path = os.pathsep.join(map(str, (_TESTS, _TESTS / "stored/writer")))
    subprocess.run(
        [checkout / ".venv/bin/python", "-m", "stored.writer", scratch, scratch / "output"],
        env=inherited | {"PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"},
        cwd=scratch,
        check=True,
    )
    return scratch / "output"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("--version", help="the set's name, if the commit's packages have another")
    parser.add_argument("--checkout", type=Path, help="where `make setup` has installed the commit")
    options = parser.parse_args()
    commit = _git("rev-parse", "--verify", f"{options.commit}^{{commit}}").decode().strip()
    package = tomllib.loads(_git("show", f"{commit}:libs/core/pyproject.toml").decode())
    data_set = DataSet(options.version or package["project"]["version"])
    if data_set.archive.exists():
        parser.error(f"{data_set.archive} exists, and what a release has written is not replaced")
    checkout = options.checkout.resolve() if options.checkout else _installed(commit)
    # Not under build/, because PostgreSQL runs as another user than root, and must reach its folder.
    scratch = Path(tempfile.mkdtemp(prefix="aquifer-pin-"))
    scratch.chmod(0o755)
    try:
        output = _write(checkout, scratch)
    except subprocess.CalledProcessError:
        sys.exit(f"{data_set.version} did not write its data set; its logs are in {scratch}")
    recorded = json.loads((output / "recorded.json").read_text())
    data_set.store(output / "files", recorded | {"commit": commit})
    shutil.rmtree(scratch)
    sys.stdout.write(f"Stored {data_set.archive}. Check it with `make test ARGS=tests/stored`.\n")


if __name__ == "__main__":
    main()
