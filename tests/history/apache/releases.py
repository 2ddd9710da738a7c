"""The releases of Kafka and of the plugin that a run passes through."""

import asyncio
import subprocess
from pathlib import Path
from typing import NamedTuple

from aquifer_standalone.kafka.installation import (
    CHECKOUT,
    VERSIONS,
    KafkaInstallation,
    install,
    maven,
)
from fixtures.apache_kafka.class_archive import archive_classes
from fixtures.deployment.previous_release import PREVIOUS_COMMIT


class Release(NamedTuple):
    kafka: KafkaInstallation
    plugin: Path


async def upgrade_path(plugin):
    """Returns the oldest Kafka with the last released plugin, and then every tested Kafka with this plugin."""
    installations = [await install(version) for version in reversed(VERSIONS)]
    for installation in installations:
        await archive_classes(installation)
    first = Release(installations[0], await released_plugin(PREVIOUS_COMMIT))
    return [first, *(Release(installation, plugin) for installation in installations)]


async def released_plugin(commit):
    """Returns the jar of a commit, which is built under build/ once."""
    folder = CHECKOUT / "build" / f"released-plugin-{commit}"
    project, jar = folder / "clients/kafka-plugin", folder / "aquifer-kafka-plugin.jar"
    if not jar.exists():
        await asyncio.to_thread(_extract, commit, folder)
        await maven(project / "pom.xml", "package", "-Dmaven.test.skip")
        (project / "target" / jar.name).rename(jar)
    return jar


def _extract(commit, folder):
    folder.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=CHECKOUT)
    subprocess.run(["tar", "-xf", "-"], input=archive, cwd=folder, check=True)
