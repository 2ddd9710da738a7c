"""100,000 tiered replicas on 30 simulated brokers that use the real plugin: idle CPU of the
metadata service, and its restart.

The topics have 20 partitions with three replicas and three segments. AQUIFER_BENCH_REPLICAS sets
another size.
"""

import asyncio
import json
import math
import os
import tempfile
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import psutil
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.remote_log.kafka_clusters import SqlKafkaClusters
from aquifer_rpc.kafka_reports import SILENT_MS
from aquifer_standalone.kafka.installation import install
from aquifer_standalone.kafka.plugin import plugin_jar
from aquifer_standalone.stack import Stack, StackSettings
from bench.kafka.sides import cpu_s_of
from fixtures.metadata.tiered_topics import SEGMENT_RECORDS, seed_topics
from fixtures.polling import eventually
from sqlalchemy import text

_BROKERS: Final = 30
_PARTITIONS: Final = 20
_REPLICAS_OF_TOPIC: Final = 3 * _PARTITIONS
_SEGMENTS: Final = 3
_TOPICS_PER_STATEMENT: Final = 200
_FEW: Final = 1_000
_SETTLE_S: Final = 12.0
"""Idle time begins when no report has changed for this long, so that the gauges have read the last ones."""
_IDLE_S: Final = 20.0
_AFTERWARDS_S: Final = 12.0
_DEADLINE_S: Final = 600.0


async def measure() -> AsyncIterator[Mapping[str, float]]:
    many = int(os.environ.get("AQUIFER_BENCH_REPLICAS", "100000"))
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        settings = StackSettings(data_dir=Path(folder) / "suite", store_fsync=False, brokers=0)
        async with Stack(settings) as stack, _simulated(stack, Path(folder)) as brokers:
            await brokers.grow_to(_FEW)
            few = await _idle(stack)
            load_s = await brokers.grow_to(many)
            idle = await _idle(stack)
            yield {
                "replicas": brokers.replicas,
                "load_s": load_s,
                "idle_cores_at_1000": few["metadata"],
                "idle_cores": idle["metadata"],
                "idle_over_1000": idle["metadata"] / few["metadata"],
                "idle_database_cores_at_1000": few["postgres"],
                "idle_database_cores": idle["postgres"],
                "idle_reports_changed": idle["reports_changed"],
                "service_rss_mb": psutil.Process(_pid(stack, "metadata")).memory_info().rss / 1e6,
            }
            yield await _restart(stack, brokers)


class _Brokers:
    """Controls `SimulatedBrokers.java`."""

    def __init__(self, stack: Stack, process: asyncio.subprocess.Process) -> None:
        self._stack = stack
        self._process = process
        self.replicas = 0

    async def ask(self, command: str = "state") -> dict[str, int]:
        """Runs a command, and returns the sums of the plugins' metrics."""
        self._process.stdin.write(f"{command}\n".encode())
        return json.loads(await asyncio.wait_for(self._process.stdout.readline(), _DEADLINE_S))

    async def until_current(self, count: int) -> None:
        """Waits until so many replicas have caught up on an open stream."""

        async def has_reached() -> bool:
            return (await self.ask())["PartitionsCurrent"] == count

        await eventually(has_reached, timeout_s=_DEADLINE_S, interval_s=0.5)

    async def grow_to(self, replicas: int) -> float:
        """Adds topics until there are at least so many replicas, and returns the time from their
        assignment until all are loaded.
        """
        numbers = range(
            self.replicas // _REPLICAS_OF_TOPIC, math.ceil(replicas / _REPLICAS_OF_TOPIC)
        )
        topics = [(KafkaUuid.random(), f"topic-{number}") for number in numbers]
        options = DatabaseOptions(dsn=self._stack.postgres.dsn, statement_timeout_ms=600_000)
        async with Database(options) as database:
            for first in range(0, len(topics), _TOPICS_PER_STATEMENT):
                names = dict(topics[first : first + _TOPICS_PER_STATEMENT])
                await seed_topics(database, names, partitions=_PARTITIONS, segments=_SEGMENTS)
            await database.read(lambda connection: connection.execute(text("VACUUM ANALYZE")))
        self.replicas += len(topics) * _REPLICAS_OF_TOPIC
        await self.ask(" ".join(["assign", *(f"{name}={topic_id}" for topic_id, name in topics)]))
        started = time.monotonic()
        await self.until_current(self.replicas)
        return time.monotonic() - started


@asynccontextmanager
async def _simulated(stack: Stack, folder: Path) -> AsyncIterator[_Brokers]:
    kafka, plugin = await install(), await plugin_jar()
    source = Path(__file__).with_name("SimulatedBrokers.java")
    arguments = (stack.address("metadata"), folder, _BROKERS, _PARTITIONS)
    process = await asyncio.create_subprocess_exec(
        *(kafka.java, "-Xmx1500m", "-XX:+UseSerialGC", "-cp", f"{kafka.jars}/*:{plugin}", source),
        *map(str, (*arguments, _SEGMENTS * SEGMENT_RECORDS)),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    try:
        yield _Brokers(stack, process)
    finally:
        process.kill()
        await process.wait()


async def _idle(stack: Stack) -> dict[str, float]:
    """The cores that the metadata service and PostgreSQL use, and how many brokers changed their
    reports or fell silent meanwhile.
    """
    async with Database(DatabaseOptions(dsn=stack.postgres.dsn)) as database:
        clusters = SqlKafkaClusters(database)
        earlier, settled = None, await clusters.revisions(SILENT_MS)
        async with asyncio.timeout(_DEADLINE_S):
            while settled != earlier:
                await asyncio.sleep(_SETTLE_S)
                earlier, settled = settled, await clusters.revisions(SILENT_MS)
        before = {name: cpu_s_of(_pid(stack, name)) for name in ("metadata", "postgres")}
        await asyncio.sleep(_IDLE_S)
        cores = {
            name: (cpu_s_of(_pid(stack, name)) - cpu_s) / _IDLE_S for name, cpu_s in before.items()
        }
        changed = [row for row in await clusters.revisions(SILENT_MS) if row not in settled]
    return cores | {"reports_changed": len(changed)}


async def _restart(stack: Stack, brokers: _Brokers) -> dict[str, float]:
    """The time counts from the start of the new process. Afterwards the brokers copy and report."""
    service = stack.supervisor.child("metadata")
    await service.stop()
    await brokers.until_current(0)
    started = time.monotonic()
    await service.start()
    await brokers.until_current(brokers.replicas)
    ready_s, cpu_s = time.monotonic() - started, cpu_s_of(_pid(stack, "metadata"))
    before = after = await brokers.ask()
    while time.monotonic() - started < ready_s + _AFTERWARDS_S:
        after = await brokers.ask("copy")
        await asyncio.sleep(1)

    def increase(*suffixes: str) -> int:
        return sum(after[name] - before.get(name, 0) for name in after if name.endswith(suffixes))

    return {
        "restart_ready_s": ready_s,
        "restart_service_cpu_s": cpu_s,
        "calls_afterwards": increase("Total"),
        "failed_calls_afterwards": increase("Errors", "Retries", "WatchFailures", "FailedCopies"),
    }


def _pid(stack: Stack, name: str) -> int:
    pid = stack.supervisor.child(name).pid
    assert pid is not None
    return pid
