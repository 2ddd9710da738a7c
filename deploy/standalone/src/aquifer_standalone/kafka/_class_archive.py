"""Makes the JVM's archive of a broker's classes."""

import tempfile
from dataclasses import replace
from pathlib import Path

from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.kafka.installation import KafkaInstallation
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
