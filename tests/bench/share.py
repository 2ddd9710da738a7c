"""One librdkafka share consumer drains a backlog from a broker node and from Apache Kafka.

AQUIFER_BENCH_SCALE below 1 shrinks the run for a smoke test.
"""

import asyncio
import os
import statistics
import tempfile
import time
from pathlib import Path

from aquifer_broker.protocol.versions import ApiKey
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.kafka.installation import KafkaUnavailableError, install
from aquifer_standalone.stack import Stack, StackSettings
from aquifer_standalone.supervisor import Supervisor
from bench import load
from confluent_kafka import KafkaException, ShareConsumer
from fixtures.broker.group_requests import set_configs
from fixtures.kafka_wire import KafkaWire
from rich.console import Console

_RECORDS = max(10_000, round(200_000 * float(os.environ.get("AQUIFER_BENCH_SCALE", "1"))))
_PARTITIONS = 4
_WARM_UP, _ROUNDS = 6, 3
_DEADLINE_S = 120
# Shortens the wait for the first assignment, which is not timed.
_SHARED = {
    "group.share.min.heartbeat.interval.ms": "500",
    "group.share.heartbeat.interval.ms": "500",
}


async def measure():
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        async with Stack(
            StackSettings(data_dir=Path(folder), store_fsync=False, brokers=1, broker=_SHARED)
        ) as stack:
            ours = await _median_rate(stack.bootstrap)
    try:
        settings = KafkaSettings(installation=await install(), properties=_SHARED)
    except KafkaUnavailableError as error:
        Console(stderr=True).print(f"Apache Kafka is left out: {error}")
        return {"records_s": ours}
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        cluster = KafkaCluster(settings, Path(folder))
        async with Supervisor(cluster.specs(), data_dir=Path(folder)):
            kafka = await _median_rate(cluster.bootstrap)
    return {"records_s": ours, "kafka_records_s": kafka, "consume_over_kafka": ours / kafka}


async def _median_rate(bootstrap):
    await asyncio.to_thread(load.create_topic, bootstrap, "queue", _PARTITIONS, {})
    await asyncio.to_thread(
        load.produce, bootstrap, "queue", _PARTITIONS, _RECORDS * load.RECORD_BYTES
    )
    groups = [f"round-{each}" for each in range(_WARM_UP + _ROUNDS)]
    async with KafkaWire(int(bootstrap.rpartition(":")[2])) as wire:
        for group in groups:
            await wire.ask(
                ApiKey.INCREMENTAL_ALTER_CONFIGS,
                1,
                set_configs(group, share_auto_offset_reset="earliest"),
            )
    rates = [await asyncio.to_thread(_drain, bootstrap, group) for group in groups]
    return statistics.median(rates[_WARM_UP:])


def _drain(bootstrap, group):
    """Records per second from the first delivery to the last acknowledgement."""
    deadline_s, count = time.monotonic() + _DEADLINE_S, 0
    with ShareConsumer(
        {"bootstrap.servers": bootstrap, "group.id": group, "log_level": 0}
    ) as consumer:
        consumer.subscribe(["queue"])
        while count < _RECORDS:
            if time.monotonic() > deadline_s:
                raise TimeoutError(f"{count} of {_RECORDS} records were delivered")
            received = len(consumer.poll(0.5))
            if not count:
                started_s, untimed = time.perf_counter(), received
            count += received
        if any((errors := consumer.commit_sync()).values()):
            raise KafkaException(f"not acknowledged: {errors}")
        return (count - untimed) / (time.perf_counter() - started_s)
