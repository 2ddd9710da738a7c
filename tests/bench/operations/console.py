"""How long the console's pages take with 10,000 partitions: half in one topic, half in 500.

AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import asyncio
import os
import statistics
import sys
import tempfile
import time
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
from aquifer_standalone.stack import Stack, StackSettings
from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.stack.console import Visitor

_SCALE = float(os.environ.get("AQUIFER_BENCH_SCALE", "1"))
_WIDE = max(1, int(5_000 * _SCALE))
_NARROW = {f"topic-{number}": 10 for number in range(max(1, int(500 * _SCALE)))}
PARTITIONS = _WIDE + sum(_NARROW.values())
_ROUNDS = max(2, int(30 * _SCALE))
_WAIT_S = 600


async def measure():
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        async with Stack(
            StackSettings(data_dir=Path(folder), store_fsync=False, brokers=1, fsync=False)
        ) as stack:
            await asyncio.to_thread(fill, stack.bootstrap)
            async with _console(stack) as visitor:
                await visitor.until("/", "Everything is up")
            async with _console(stack) as visitor:
                started_s = time.monotonic()
                await visitor.until(
                    "/", "Everything is up", f"{PARTITIONS:,} partitions", "Broker 1 up"
                )
                return {"first_overview_ms": 1000 * (time.monotonic() - started_s)} | await _browse(
                    visitor
                )


async def _browse(visitor):
    """A page a second, for long enough that every query is repeated several times behind them."""
    names, times_ms, incomplete = list(_NARROW), {}, 0
    for number in range(_ROUNDS):
        for name, path in {
            "overview": "/",
            "topics": f"/topics?page={number % 10 + 1}",
            "wide_topic": f"/topics/wide?partition={number * 163 % _WIDE}",
            "narrow_topic": f"/topics/{names[number % len(names)]}",
        }.items():
            started_s = time.monotonic()
            page = await visitor.open(path)
            times_ms.setdefault(name, []).append(1000 * (time.monotonic() - started_s))
            assert page.status == 200
            assert "Cannot read" not in page.text, page.text
            incomplete += "Still reading" in page.text
            await asyncio.sleep(1)
    return {"incomplete_pages": incomplete} | {
        f"{name}_{label}_ms": summary(each)
        for name, each in times_ms.items()
        for label, summary in (("p50", statistics.median), ("max", max))
    }


def fill(bootstrap):
    admin = AdminClient({"bootstrap.servers": bootstrap})
    topics = [
        NewTopic(name, count, 1, config={"remote.storage.enable": "true"})
        for name, count in {"wide": _WIDE, **_NARROW}.items()
    ]
    for created in admin.create_topics(topics, request_timeout=_WAIT_S).values():
        created.result()
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "readers"})
    try:
        _await_leader(consumer, TopicPartition("wide", _WIDE - 1))
        offsets = [TopicPartition("wide", number, 0) for number in range(_WIDE)]
        consumer.commit(offsets=offsets, asynchronous=False)
    finally:
        consumer.close()


def _await_leader(consumer, partition):
    """The broker creates the logs after it has answered CreateTopics."""
    deadline_s = time.monotonic() + _WAIT_S
    while True:
        try:
            consumer.get_watermark_offsets(partition, timeout=_WAIT_S)
        except KafkaException:
            if time.monotonic() > deadline_s:
                raise
            time.sleep(1)
        else:
            return


@asynccontextmanager
async def _console(stack):
    addresses = [f"--{role}={stack.address(role)}" for role in ("metadata", "manager", "storage")]
    command = (sys.executable, "-m", "aquifer_admin", "console", "--listen=127.0.0.1:0")
    process = await asyncio.create_subprocess_exec(
        *command, *addresses, stdout=asyncio.subprocess.PIPE
    )
    try:
        url = (await process.stdout.readline()).split()[-1].decode()
        async with aiohttp.ClientSession() as http:
            yield Visitor(url, http)
    finally:
        process.terminate()
        await process.communicate()
