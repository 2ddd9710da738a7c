"""Builds the plugin and prepares the newest release of Apache Kafka, so that no test waits for them."""

import asyncio
import tempfile
from dataclasses import replace
from pathlib import Path

from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.kafka.installation import KafkaInstallation, install
from aquifer_standalone.kafka.plugin import plugin_jar
from aquifer_standalone.supervisor import Supervisor


async def archive_classes(installation: KafkaInstallation) -> None:
    """Starts and stops one broker, whose JVM writes the archive as it exits."""
    if installation.class_archive.exists():
        return
    with tempfile.TemporaryDirectory(dir=installation.jars.parent) as name:
        folder = Path(name)
        archive = folder / "classes.jsa"
        jvm = ("-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", f"-XX:ArchiveClassesAtExit={archive}")
        [broker] = KafkaCluster(KafkaSettings(installation=installation, jvm=jvm), folder).specs()
        # A JVM that is killed while it writes would leave half an archive.
        async with Supervisor([replace(broker, stop_grace_s=600)], data_dir=folder):
            pass
        archive.rename(installation.class_archive)


async def main() -> None:
    """Builds the jar and the archive of classes."""
    await plugin_jar()
    await archive_classes(await install())


if __name__ == "__main__":
    asyncio.run(main())
