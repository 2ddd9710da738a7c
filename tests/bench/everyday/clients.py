"""What each current client waits for, with its default settings, at 200 small records a second that
go to all partitions in turn.

One stateless broker has the default rate of uploads, and a store on the same machine.
AQUIFER_BENCH_SCALE changes the length of a run.
"""

import asyncio
import itertools
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from aquifer_standalone.stack import STATELESS, StackSettings
from aquifer_standalone.zones.stack import ZonedStack
from bench.load import create_topic
from bench.replication import _scaled as scaled
from fixtures.polling import eventually
from matrix.cluster import COORDINATED
from matrix.driver import Driver
from matrix.libraries import Library, current_libraries

PARTS = (
    "java-4",
    "librdkafka",
    "librdkafka-idempotent",
    "aiokafka",
    "kafka-python",
    "kafkajs",
    "franz-go",
    "sarama",
    "kafka-go",
)
_PARTITIONS = (3, 30, 300)
_RECORDS_PER_S = 200
_RECORD_BYTES = 200
_WARM_UP_RECORDS = 1200
_MEASURED_RECORDS = 4000
_DEADLINE_S = 60


class _Producer:
    """A client of a `Driver`, which notes how long each record waits."""

    name = "producer"

    def __init__(self, topic: str) -> None:
        self.command = "producer", self.name, topic, topic, ""
        self.sent_s: dict[str, float] = {}
        self.waited_s: dict[str, float] = {}
        self.errors: list[str] = []
        self._numbers = itertools.count()

    def hear(self, kind: str, value: str, text: str) -> None:
        if kind == "error":
            self.errors.append(text)
        if value:
            self.waited_s[value] = time.monotonic() - self.sent_s.pop(value)

    async def send(self, driver: Driver, partitions: int, records: int) -> list[str]:
        values, started_s = [], time.monotonic()
        for count, number in enumerate(itertools.islice(self._numbers, records)):
            await asyncio.sleep(started_s + count / _RECORDS_PER_S - time.monotonic())
            values.append(value := str(number).zfill(_RECORD_BYTES))
            self.sent_s[value] = time.monotonic()
            driver.tell("send", self.name, str(number % partitions), value)
        return values


async def measure(parts: Sequence[str]) -> AsyncIterator[dict[str, float]]:
    libraries = {each.name: each for each in await current_libraries()}
    libraries["librdkafka-idempotent"] = replace(
        libraries["librdkafka"], environment={"CLIENT_PROPERTIES": "enable.idempotence=true"}
    )
    with (
        tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder,
        patch("aquifer_standalone.zones.stack.STORE_DELAY_S", 0),
    ):
        broker = STATELESS | {"log.retention.check.interval.ms": "300000"}
        settings = StackSettings(data_dir=Path(folder), store_fsync=False, brokers=1, broker=broker)
        async with ZonedStack(settings) as stack:
            for count in _PARTITIONS:
                await asyncio.to_thread(
                    create_topic, stack.bootstrap, f"p{count}", count, COORDINATED
                )
            for part, count in itertools.product(parts, _PARTITIONS):
                figures = await _trial(stack, libraries[part], count, Path(folder))
                prefix = f"{part.replace('-', '_')}_{count}p"
                yield {f"{prefix}_{name}": value for name, value in figures.items()}


async def _trial(
    stack: ZonedStack, library: Library, partitions: int, folder: Path
) -> dict[str, float]:
    producer = _Producer(f"p{partitions}")
    driver = Driver(library, [producer], stack.bootstrap, folder / "driver.log")
    await driver.start()
    try:
        await producer.send(driver, partitions, 1)
        await eventually(lambda: not producer.sent_s, _DEADLINE_S)
        await producer.send(driver, partitions, scaled(_WARM_UP_RECORDS))
        puts = stack.traffic()["PUT"]
        values = await producer.send(driver, partitions, scaled(_MEASURED_RECORDS))
        puts = stack.traffic()["PUT"] - puts
        await eventually(lambda: not producer.sent_s, _DEADLINE_S)
    finally:
        await driver.stop()
    if producer.errors:
        raise RuntimeError(f"{library.name}: {producer.errors[0]}")
    percentiles = statistics.quantiles([producer.waited_s[each] for each in values], n=100)
    return {
        "ack_ms_p50": 1000 * percentiles[49],
        "ack_ms_p99": 1000 * percentiles[98],
        "puts_per_s": puts * _RECORDS_PER_S / len(values),
    }
