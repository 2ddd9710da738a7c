"""The jar of the plugin, built when it is missing or older than its sources."""

import os
import tempfile
import time
import zipfile
from pathlib import Path
from typing import Final

from aquifer_standalone.kafka.installation import CHECKOUT, KafkaUnavailableError, locked, maven

_FOLDER: Final = CHECKOUT / "clients" / "kafka-plugin"
_BUILT: Final = CHECKOUT / "build" / "kafka"
_JAR: Final = _BUILT / "aquifer-kafka-plugin.jar"
_SOURCES: Final = (_FOLDER / "src" / "main", _FOLDER / "pom.xml", CHECKOUT / "protos" / "aquifer")
_CLASSES: Final = {
    f"io/aquifer/kafka/GrpcRemote{role}Manager.class" for role in ("Storage", "LogMetadata")
}


async def plugin_jar() -> Path:
    """The jar, built with Maven if needed; safe with concurrent callers and manual builds.

    Raises:
        KafkaUnavailableError: there is no Maven, or it failed.
    """
    async with locked(_BUILT / "plugin.lock"):
        if not _is_fresh():
            await _build()
    return _JAR


def _is_fresh() -> bool:
    if not _is_whole(_JAR):
        return False
    # Folders count too: only their time shows that a file was removed.
    files = [file for source in _SOURCES for file in (source, *source.rglob("*"))]
    return _JAR.stat().st_mtime >= max(file.stat().st_mtime for file in files)


def _is_whole(jar: Path) -> bool:
    """Whether a jar has the plugin's classes."""
    try:
        with zipfile.ZipFile(jar) as opened:
            return set(opened.namelist()) >= _CLASSES
    except FileNotFoundError, zipfile.BadZipFile:
        return False


async def _build() -> None:
    """Builds the plugin in a separate folder, and then moves the complete jar into place.

    The jar gets the time at which the build started, so a source that changes during the build
    counts as newer.
    """
    started = time.time()
    with tempfile.TemporaryDirectory(dir=_BUILT, prefix="plugin-") as folder:
        await maven(_FOLDER / "pom.xml", "package", "-Dmaven.test.skip", f"-Dbuild.folder={folder}")
        made = Path(folder) / _JAR.name
        if not _is_whole(made):
            raise KafkaUnavailableError(f"Maven did not produce a complete {_JAR.name}")
        os.utime(made, (started, started))
        made.replace(_JAR)
