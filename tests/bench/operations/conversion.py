"""How long producers pause while their topic is converted to a coordinated one."""

import asyncio
import itertools
import statistics
import tempfile
import threading
import time
from collections import defaultdict
from pathlib import Path

from aquifer_client import ClusterMetadataClient, ConfigResource
from aquifer_core.config.topic import is_coordinated
from aquifer_standalone.stack import Stack, StackSettings
from confluent_kafka import Producer
from fixtures.clients.kafka_clients import create_topic
from fixtures.conversion import COORDINATED
from fixtures.polling import eventually

PARTITIONS = 12
_RECORDS_PER_S = 1_000
_TICK_S = 0.1
_ROUNDS = 3
_STEADY_S = 5
_DEADLINE_S = 300


async def measure() -> dict[str, float]:
    """Untiered topics with three replicas, and records of 1 kB. A pause is the longest time between
    two acknowledgements of a partition.
    """
    figures = {}
    with tempfile.TemporaryDirectory() as folder:
        async with Stack(
            StackSettings(data_dir=Path(folder), store_fsync=False, brokers=3)
        ) as stack:
            for kind in ("idempotent", "transactional"):
                rounds = [await _convert(stack, kind, f"{kind}{each}") for each in range(_ROUNDS)]
                pauses, durations = zip(*rounds, strict=True)
                figures |= {
                    f"{kind}_pause_s": statistics.median(pauses),
                    f"{kind}_longest_pause_s": max(pauses),
                    f"{kind}_duration_s": statistics.median(durations),
                }
    return figures


async def _convert(stack: Stack, kind: str, topic: str) -> tuple[float, float]:
    await asyncio.to_thread(create_topic, stack.bootstrap, topic, PARTITIONS, 3)
    stopping, acknowledged = threading.Event(), defaultdict(list)
    settings = {"bootstrap.servers": stack.bootstrap, "log_level": 0, "enable.idempotence": True}
    if kind == "transactional":
        settings["transactional.id"] = topic
    writing = asyncio.create_task(
        asyncio.to_thread(_write, settings, topic, stopping, acknowledged)
    )
    try:
        await eventually(lambda: len(acknowledged) == PARTITIONS, _DEADLINE_S)
        await asyncio.sleep(_STEADY_S)
        async with ClusterMetadataClient.connect(stack.address("metadata")) as client:
            started_s = time.monotonic()
            await client.alter_configs(ConfigResource.TOPIC, topic, COORDINATED)

            async def is_converted() -> bool:
                return any(
                    each.name == topic and is_coordinated(each.configs)
                    for each in (await client.snapshot()).topics
                )

            await eventually(is_converted, _DEADLINE_S, 0.25)
        duration_s = time.monotonic() - started_s
        await asyncio.sleep(_STEADY_S)
    finally:
        stopping.set()
        await writing
    gaps = (
        later - earlier
        for times in acknowledged.values()
        for earlier, later in itertools.pairwise(times)
        if later > started_s
    )
    return max(gaps), duration_s


def _write(settings, topic, stopping, acknowledged) -> None:
    producer, is_transactional = Producer(settings), "transactional.id" in settings
    partitions, errors = itertools.cycle(range(PARTITIONS)), []

    def delivered(error, message) -> None:
        errors.extend(filter(None, [error]))
        acknowledged[message.partition()].append(time.monotonic())

    if is_transactional:
        producer.init_transactions(_DEADLINE_S)
    while not stopping.wait(_TICK_S):
        if is_transactional:
            producer.begin_transaction()
        for _ in range(int(_RECORDS_PER_S * _TICK_S)):
            producer.produce(topic, bytes(1_000), partition=next(partitions), on_delivery=delivered)
        if is_transactional:
            producer.commit_transaction(_DEADLINE_S)
        producer.poll(0)
    assert not producer.flush(_DEADLINE_S)
    assert not errors, errors[0]
