"""Builds the plugin and prepares the newest release of Apache Kafka, so that no test waits for them."""

import asyncio

from aquifer_standalone.kafka.installation import install
from aquifer_standalone.kafka.plugin import plugin_jar
from fixtures.apache_kafka.class_archive import archive_classes


async def main() -> None:
    """Builds the jar and the archive of classes."""
    await plugin_jar()
    await archive_classes(await install())


if __name__ == "__main__":
    asyncio.run(main())
