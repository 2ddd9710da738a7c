"""Builds the files of a release and their checksums: `python deploy/dist.py FOLDER`, as `make dist` runs it."""

import asyncio
import hashlib
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from aquifer_core import __version__
from aquifer_standalone.kafka.installation import CHECKOUT, KafkaUnavailableError
from aquifer_standalone.kafka.plugin import plugin_jar

_TOOLS: Final = {"javac": "a JDK 17 (javac)", "mvn": "Maven (mvn)", "helm": "Helm (helm)"}
_BUILD_S: Final = 600


def main(folder: Path) -> None:
    """Create `folder` with a complete release, or exit with the reason and create nothing."""
    if missing := [name for program, name in _TOOLS.items() if not shutil.which(program)]:
        sys.exit(f"No release was built: install {' and '.join(missing)}.")
    if folder.exists():
        sys.exit(f"No release was built: {folder} exists; remove it.")
    with tempfile.TemporaryDirectory() as scratch:
        files = Path(scratch, "release")
        files.mkdir()
        try:
            _build(files)
        except (KafkaUnavailableError, subprocess.TimeoutExpired) as error:
            sys.exit(f"No release was built: {error}")
        sums = "".join(
            f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n"
            for file in sorted(files.iterdir())
        )
        (files / "SHA256SUMS").write_text(sums)
        shutil.move(files, folder)
    sys.stdout.write(sums)


def _build(files: Path) -> None:
    shutil.copyfile(asyncio.run(plugin_jar()), files / f"aquifer-kafka-plugin-{__version__}.jar")
    shutil.copyfile(CHECKOUT / "constraints.txt", files / "constraints.txt")
    for argv in (
        (sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={files}"),
        ("helm", "package", "deploy/helm", f"--destination={files}"),
    ):
        ended = subprocess.run(
            argv, cwd=CHECKOUT, capture_output=True, text=True, timeout=_BUILD_S, check=False
        )
        if ended.returncode != 0:
            sys.exit(f"No release was built: `{' '.join(argv)}` failed:\n{ended.stderr.strip()}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
