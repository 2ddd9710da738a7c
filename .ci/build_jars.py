"""Builds the plugin and fetches the tested releases of Apache Kafka, so that no test waits for them."""

import asyncio

from aquifer_standalone.kafka.installation import VERSIONS, install
from aquifer_standalone.kafka.plugin import plugin_jar

if __name__ == "__main__":
    asyncio.run(plugin_jar())
    for version in VERSIONS:
        asyncio.run(install(version))
