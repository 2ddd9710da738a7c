"""Builds the files of a release and their checksums: `python deploy/dist.py FOLDER [--complete]`.

`make dist` leaves out the images, and the chart if there is no Helm. `make release` passes
`--complete`, which requires both.
"""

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

_TOOLS: Final = {"javac": "JDK 25 (javac)", "mvn": "Maven 3.10 (mvn)"}
_FURTHER_TOOLS: Final = {"helm": "Helm (helm)", "docker": "Docker (docker)"}
_TARGETS: Final = ("storage", "metadata", "manager", "coordinator", "broker", "admin")
_BUILD_S: Final = 1800


def main(folder: Path, *, is_complete: bool) -> None:
    """Creates `folder` with all its files, or exits with the reason and creates nothing."""
    tools = _TOOLS | (_FURTHER_TOOLS if is_complete else {})
    if missing := [name for program, name in tools.items() if not shutil.which(program)]:
        sys.exit(f"No release was built: install {' and '.join(missing)}.")
    if folder.exists():
        sys.exit(f"No release was built: {folder} exists; remove it.")
    with tempfile.TemporaryDirectory() as scratch:
        files = Path(scratch, "release")
        files.mkdir()
        try:
            _build_packages(files)
            if is_complete:
                _build_images(files)
        except (KafkaUnavailableError, subprocess.TimeoutExpired) as error:
            sys.exit(f"No release was built: {error}")
        sums = "".join(f"{_digest(file)}  {file.name}\n" for file in sorted(files.iterdir()))
        (files / "SHA256SUMS").write_text(sums)
        shutil.move(files, folder)
    sys.stdout.write(sums)


def _build_packages(files: Path) -> None:
    shutil.copyfile(asyncio.run(plugin_jar()), files / f"aquifer-kafka-plugin-{__version__}.jar")
    shutil.copyfile(CHECKOUT / "constraints.txt", files / "constraints.txt")
    _run(sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={files}")
    if shutil.which("helm"):
        _run("helm", "package", "deploy/helm", f"--destination={files}")
    else:
        sys.stderr.write("The Helm chart is left out: it needs Helm (helm).\n")


def _build_images(files: Path) -> None:
    """Saves the images in one archive, in which they share their base."""
    names = {target: f"aquifer/{target}:{__version__}" for target in _TARGETS}
    for target, name in names.items():
        _run("docker", "build", f"--target={target}", f"--tag={name}", ".")
    archive = files / f"aquifer-images-{__version__}.tar"
    _run("docker", "save", f"--output={archive}", *names.values())


def _run(*argv: str) -> None:
    ended = subprocess.run(
        argv, cwd=CHECKOUT, capture_output=True, text=True, timeout=_BUILD_S, check=False
    )
    if ended.returncode != 0:
        sys.exit(f"No release was built: `{' '.join(argv)}` failed:\n{ended.stderr.strip()}")


def _digest(file: Path) -> str:
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()


if __name__ == "__main__":
    main(Path(sys.argv[1]), is_complete="--complete" in sys.argv[2:])
