"""A link beside MirrorMaker 2, from Apache Kafka to a stateless broker, at 40 ms of store latency.

The link's time counts from the start of its command, and MirrorMaker 2's only from its first record. CPU time is that
of Kafka, the services, the broker node and MirrorMaker 2.
"""

import asyncio
import os
import random
import tempfile
import time
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

import psutil
from aquifer_standalone.kafka.cluster import KafkaSettings
from aquifer_standalone.kafka.installation import install
from aquifer_standalone.kafka.plugin import plugin_jar
from aquifer_standalone.stack import STATELESS, Stack, StackSettings
from bench.far.relay import FAR, Relay
from bench.kafka.sides import cpu_s_of
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from fixtures.apache_kafka.linking import Move
from fixtures.apache_kafka.mirror_maker import documented, install_mirror_maker
from fixtures.clients.kafka_clients import create_topic
from fixtures.polling import eventually
from fixtures.stack.read_replica import Served

MIB = int(os.environ.get("AQUIFER_BENCH_MIB", "1024"))
PARTITIONS = 8

_RECORD_BYTES = 1024
_RECORDS = MIB * (1 << 20) // _RECORD_BYTES
_DEADLINE_S = 1200
_EARLIEST_LOCAL = -4
_SEGMENT_BYTES = 16 << 20
_TIERED = {"remote_storage_enable": "true", "local_retention_bytes": "1"}
_QUICK = {
    "remote.log.manager.task.interval.ms": "1000",
    "log.retention.check.interval.ms": "1000",
    "log.initial.task.delay.ms": "1000",
}
_ONE_REPLICA = "".join(
    f"{prefix}replication.factor=1\n"
    for prefix in (
        *("", "checkpoints.topic.", "offset-syncs.topic.", "heartbeats.topic."),
        *("config.storage.", "offset.storage.", "status.storage."),
    )
)
# The page's own settings would hold it to one task, small requests, and an offset sync for each record.
_TUNED = f"""
tasks.max={PARTITIONS}
offset.lag.max=100000
new.producer.batch.size=1000000
new.producer.linger.ms=100
new.producer.max.request.size=8000000
"""


async def measure():
    installation, relay = await install(), Relay()
    kafka = KafkaSettings(installation=installation, plugin=await plugin_jar(), properties=_QUICK)
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as name:
        stack = Stack(StackSettings(data_dir=Path(name), brokers=1, kafka=kafka, broker=STATELESS))
        storage = stack.supervisor.child("storage")
        storage.spec = replace(
            storage.spec, env={**storage.spec.env, "AQUIFER_STORAGE_S3__ENDPOINT": relay.address}
        )
        mirror_maker = await install_mirror_maker(installation, Path(name), jvm=("-Xmx1g",))
        with relay.forwarding_to(int(stack.s3.target.endpoint.rpartition(":")[2])):
            async with stack:
                relay.use(FAR)
                yield {"promote_100p_s": await _promotion_s(stack)}
                for topic, configs in (("local", {}), ("tiered", _TIERED)):
                    await _fill(stack, topic, configs)
                    figures = await _link(stack, topic) | await _mirror(stack, topic, mirror_maker)
                    for figure in ("mb_s", "cpu_s_per_gib"):
                        figures[f"{figure}_over_mm2"] = figures[figure] / figures[f"mm2_{figure}"]
                    yield {f"{topic}_{figure}": value for figure, value in figures.items()}


async def _fill(stack, topic, configs):
    source = stack.kafka.bootstrap
    await asyncio.to_thread(
        create_topic, source, topic, PARTITIONS, segment_bytes=str(_SEGMENT_BYTES), **configs
    )
    await asyncio.to_thread(_write, source, topic, PARTITIONS, _RECORDS)
    last_segment = _RECORDS // PARTITIONS - _SEGMENT_BYTES // _RECORD_BYTES

    async def is_tiered():
        starts = [
            await Served(source, topic, number).offset(_EARLIEST_LOCAL)
            for number in range(PARTITIONS)
        ]
        return min(starts) >= last_segment

    if configs:
        await eventually(is_tiered, _DEADLINE_S, 1)


def _write(bootstrap, topic, partitions, count):
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 20, "batch.size": 262_144})
    for number in range(count):
        while len(producer) > 50_000:
            producer.poll(0.01)
        producer.produce(topic, random.randbytes(_RECORD_BYTES), partition=number % partitions)
    assert not producer.flush(_DEADLINE_S)


async def _link(stack, topic):
    move = Move(stack)
    sizes = await asyncio.to_thread(stack.object_sizes, f"{topic}-")
    tiered_bytes = sum(size for key, size in sizes.items() if key.endswith(".log"))
    start = time.monotonic(), _cpu_s(stack)
    await move.create(f"--topics={topic}")
    await asyncio.to_thread(_until_arrived, stack.bootstrap, topic, _RECORDS)
    figures = _rates(start, _cpu_s(stack), _RECORDS)
    link = await move.until_caught_up()
    await move.run("delete", "--yes")
    return figures | {"tiered_bytes_from_brokers": max(0, tiered_bytes - link["bucket_bytes"])}


async def _mirror(stack, topic, mirror_maker):
    properties = documented("properties").replace("kafka:9092", stack.kafka.bootstrap)
    properties = properties.replace("aquifer:9092", stack.bootstrap) + _ONE_REPLICA + _TUNED
    async with mirror_maker(f"{properties}old->new.topics={topic}\n"):
        [java] = [
            child
            for child in psutil.Process().children()
            if "MirrorMaker" in " ".join(child.cmdline())
        ]
        early = await asyncio.to_thread(_until_arrived, stack.bootstrap, topic, 1)
        start = time.monotonic(), _cpu_s(stack) + cpu_s_of(java.pid)
        await asyncio.to_thread(_until_arrived, stack.bootstrap, topic, _RECORDS)
        figures = _rates(start, _cpu_s(stack) + cpu_s_of(java.pid), _RECORDS - early)
    return {f"mm2_{figure}": value for figure, value in figures.items()}


async def _promotion_s(stack):
    move = Move(stack)
    await asyncio.to_thread(create_topic, move.source, "wide", 100)
    await asyncio.to_thread(_write, move.source, "wide", 100, 1000)
    await move.create("--topics=wide")
    await move.until_caught_up()
    await asyncio.to_thread(_write, move.source, "wide", 100, 1000)
    written_s = time.monotonic()
    await move.run("promote")
    await asyncio.to_thread(_write, move.target, "wide", 100, 100)
    elapsed_s = time.monotonic() - written_s
    await move.run("delete")
    return elapsed_s


def _until_arrived(bootstrap, topic, count):
    """Returns the number of records once there are at least `count`."""
    deadline_s = time.monotonic() + _DEADLINE_S
    with closing(
        Consumer({"bootstrap.servers": bootstrap, "group.id": "bench", "log_level": 0})
    ) as consumer:
        while time.monotonic() < deadline_s:
            with suppress(KafkaException):
                partitions = (TopicPartition(topic, number) for number in range(PARTITIONS))
                arrived = sum(
                    consumer.get_watermark_offsets(partition, 5)[1] for partition in partitions
                )
                if arrived >= count:
                    return arrived
            time.sleep(0.25)
    raise TimeoutError(f"{topic} did not get {count} records")


def _cpu_s(stack):
    return sum(
        cpu_s_of(process.pid) for process in stack.supervisor.status() if process.name != "s3"
    )


def _rates(start, cpu_s, records):
    size = records * _RECORD_BYTES
    return {
        "mb_s": size / 1e6 / (time.monotonic() - start[0]),
        "cpu_s_per_gib": (cpu_s - start[1]) / (size / 2**30),
    }
