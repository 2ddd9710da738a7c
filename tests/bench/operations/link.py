"""A link beside MirrorMaker 2, from Apache Kafka to a stateless broker, at 40 ms of store latency.

Both copy the same two topics, one that the plugin has tiered and one on Kafka's disk, after an
unmeasured copy that warms the JVMs up. MirrorMaker 2 is a connector of one Connect worker. A trial
lasts from the request that starts the copy until the last record can be read. CPU time is that of
every process but the S3 server and the relay. MirrorMaker 2's records are then still in WAL files,
so `cpu_s_per_gib_in_segments` goes on until they are in segments, as a link's are.
"""

import asyncio
import os
import random
import re
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from io import BytesIO
from pathlib import Path

import aiohttp
import psutil
from aquifer_broker.protocol.versions import ApiKey
from aquifer_standalone.kafka.cluster import KafkaSettings
from aquifer_standalone.kafka.installation import install
from aquifer_standalone.kafka.plugin import plugin_jar
from aquifer_standalone.ports import LOOPBACK, hold_port
from aquifer_standalone.programs import run_program
from aquifer_standalone.stack import STATELESS, Stack, StackSettings
from bench import raw_store
from bench.far.relay import FAR, Relay
from bench.kafka.sides import cpu_s_of
from confluent_kafka import Producer
from fixtures.apache_kafka.linking import Move, command_of
from fixtures.apache_kafka.mirror_maker import CONNECT, connect_properties, install_mirror_maker
from fixtures.clients.kafka_clients import create_topic
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.stack.read_replica import LATEST, LATEST_TIERED

MIB = int(os.environ.get("AQUIFER_BENCH_MIB", "1024"))
PARTITIONS = 8

_RECORD_BYTES = 1024
_RECORDS = MIB * (1 << 20) // _RECORD_BYTES
_DEADLINE_S = 300
_POLL_S = 0.2
_IDLE_CORES = 0.25
_EARLIEST_LOCAL = -4
_SEGMENT_BYTES = min(128, MIB // PARTITIONS // 4) << 20
_TOPICS = {"tiered": {"remote_storage_enable": "true", "local_retention_bytes": "1"}, "local": {}}
_QUICK = {
    "remote.log.manager.task.interval.ms": "3000",
    "log.retention.check.interval.ms": "3000",
    "log.initial.task.delay.ms": "1000",
}
_JVM = ("-Xms1g", "-Xmx1g", "-XX:+UseSerialGC")
_WORKER = {
    "key.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    "value.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    "offset.storage.partitions": 1,
    "status.storage.partitions": 1,
    # By default, a producer has too few bytes in flight for a diskless topic.
    "producer.batch.size": 1_000_000,
    "producer.linger.ms": 100,
    "producer.max.request.size": 8_000_000,
    "producer.enable.idempotence": "true",
    "producer.max.in.flight.requests.per.connection": 5,
}
_CONNECTOR = {
    "connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector",
    "tasks.max": PARTITIONS,
    "replication.factor": 1,
    "emit.offset-syncs.enabled": "false",
    "sync.topic.configs.enabled": "false",
    "sync.topic.acls.enabled": "false",
    "config.properties.exclude": ".*",
    "source.consumer.max.partition.fetch.bytes": 4 << 20,
    "source.consumer.max.poll.records": 4096,
}


async def measure():
    installation, relay = await install(), Relay()
    with hold_port() as jmx:
        options = {"port": jmx.number, "host": LOOPBACK, "authenticate": "false", "ssl": "false"}
    jvm = [f"-Dcom.sun.management.jmxremote.{key}={value}" for key, value in options.items()]
    kafka = KafkaSettings(
        installation=installation,
        plugin=await plugin_jar(),
        properties=_QUICK,
        jvm=(*_JVM, *jvm, f"-Djava.rmi.server.hostname={LOOPBACK}"),
    )
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as name:
        stack = Stack(
            StackSettings(
                data_dir=Path(name), store_fsync=False, brokers=1, kafka=kafka, broker=STATELESS
            )
        )
        storage = stack.supervisor.child("storage")
        storage.spec = replace(
            storage.spec, env={**storage.spec.env, "AQUIFER_STORAGE_S3__ENDPOINT": relay.address}
        )
        with relay.forwarding_to(int(stack.s3.target.endpoint.rpartition(":")[2])):
            async with stack:
                await _fill(stack.kafka.bootstrap)
                relay.use(FAR)
                await _link(stack, "tiered")
                links = {topic: await _link(stack, topic) for topic in _TOPICS}
                for topic, figures in links.items():
                    yield _named(topic, figures)
                served = await _remote_bytes(installation, jmx.number)
                yield {"tiered_bytes_from_brokers": served}
                async with _connect_worker(stack) as worker:
                    await _mirror(stack, worker, "warm", "tiered")
                    for topic, ours in links.items():
                        yield _named(
                            topic, _compared(ours, await _mirror(stack, worker, "old", topic))
                        )
                served = await _remote_bytes(installation, jmx.number) - served
                yield {"tiered_mm2_bytes_from_brokers": served / 2}
                yield await asyncio.to_thread(_bare_copies, stack, relay)
                for count in (100, 1000):
                    yield {f"promote_{count}p_s": await _promotion_s(stack, count)}


def _compared(ours, theirs):
    return _named("mm2", theirs) | {
        "mb_s_over_mm2": ours["mb_s"] / theirs["mb_s"],
        "cpu_over_mm2": ours["cpu_s_per_gib"] / theirs["cpu_s_per_gib"],
        "cpu_over_mm2_in_segments": ours["cpu_s_per_gib"] / theirs["cpu_s_per_gib_in_segments"],
    }


def _named(prefix, figures):
    return {f"{prefix}_{figure}": value for figure, value in figures.items()}


async def _fill(source):
    for topic, configs in _TOPICS.items():
        await asyncio.to_thread(
            create_topic, source, topic, PARTITIONS, segment_bytes=str(_SEGMENT_BYTES), **configs
        )
        await asyncio.to_thread(_write, source, topic, PARTITIONS, _RECORDS)
    older_segments = _RECORDS - PARTITIONS * _SEGMENT_BYTES // _RECORD_BYTES
    await _until_offsets(source, "tiered", older_segments, _EARLIEST_LOCAL)


def _write(bootstrap, topic, partitions, count):
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 20, "batch.size": 262_144})
    for number in range(count):
        while len(producer) > 50_000:
            producer.poll(0.01)
        producer.produce(topic, random.randbytes(_RECORD_BYTES), partition=number % partitions)
    assert not producer.flush(_DEADLINE_S)


async def _link(stack, topic):
    move = Move(stack)
    await _until_idle(stack)
    start = time.monotonic(), _cpu_s(stack)
    await move.create(f"--topics={topic}")
    await _until_offsets(stack.bootstrap, topic, _RECORDS)
    figures = _rates(start, _cpu_s(stack))
    await move.run("delete", "--yes", "--force")
    return figures


@asynccontextmanager
async def _connect_worker(stack):
    """Gives the address of a worker that writes to the broker node."""
    with hold_port() as port:
        url = f"http://{LOOPBACK}:{port.number}"
    installation, folder = stack.kafka.settings.installation, stack.settings.data_dir
    run = await install_mirror_maker(installation, folder, jvm=_JVM)
    async with run(connect_properties(stack.bootstrap, url, _WORKER), CONNECT):
        await eventually(lambda: _call("GET", f"{url}/connectors"), _DEADLINE_S, 1)
        yield url


async def _call(method, url, body=None):
    async with aiohttp.request(method, url, json=body) as response:
        assert response.ok, await response.text()
    return True


async def _mirror(stack, worker, alias, topic):
    copy, admin = f"{alias}.{topic}", command_of(stack)
    connector = _CONNECTOR | {
        "topics": topic,
        "source.cluster.alias": alias,
        "source.cluster.bootstrap.servers": stack.kafka.bootstrap,
        "target.cluster.bootstrap.servers": stack.bootstrap,
    }
    await _until_idle(stack)
    start = time.monotonic(), _cpu_s(stack)
    await _call("PUT", f"{worker}/connectors/{copy}/config", connector)
    await _until_offsets(stack.bootstrap, copy, _RECORDS)
    figures = _rates(start, _cpu_s(stack))
    await _call("DELETE", f"{worker}/connectors/{copy}")
    await admin.json("topics", "alter", copy, "--set=segment.ms=1000")
    await _until_offsets(stack.bootstrap, copy, _RECORDS - PARTITIONS, LATEST_TIERED)
    figures["cpu_s_per_gib_in_segments"] = _rates(start, _cpu_s(stack))["cpu_s_per_gib"]
    await admin.json("topics", "delete", copy, "--yes")
    return figures


async def _promotion_s(stack, partitions):
    """Returns the time from the last write at the source until every partition has taken one here."""
    move, topic = Move(stack), f"wide-{partitions}"
    await asyncio.to_thread(create_topic, move.source, topic, partitions)
    await asyncio.to_thread(_write, move.source, topic, partitions, 10 * partitions)
    await move.create(f"--topics={topic}")
    await move.until_caught_up()
    await _until_idle(stack)
    await asyncio.to_thread(_write, move.source, topic, partitions, 10 * partitions)
    written_s = time.monotonic()
    await move.run("promote", "--clients-stopped")
    await asyncio.to_thread(_write, move.target, topic, partitions, partitions)
    elapsed_s = time.monotonic() - written_s
    await move.run("delete")
    return elapsed_s


def _bare_copies(stack, relay):
    """Returns the speed of the store alone: threads upload objects, and then download each and upload it again."""
    client = raw_store.client(replace(stack.s3.target, endpoint=relay.address))
    data, count = random.randbytes(raw_store.PART_BYTES), (MIB << 20) // raw_store.PART_BYTES

    def upload(number, body=data):
        client.put_object(
            raw_store.BUCKET, str(number), BytesIO(body), len(body), part_size=len(body)
        )

    def copy(number):
        with client.get_object(raw_store.BUCKET, str(number)) as response:
            upload(count + number, response.read())

    figures = {}
    for topic, work in (("local", upload), ("tiered", copy)):
        started_s = time.monotonic()
        with ThreadPoolExecutor(PARTITIONS) as threads:
            list(threads.map(work, range(count)))
        figures[f"{topic}_bare_mb_s"] = count * len(data) / 1e6 / (time.monotonic() - started_s)
    return figures


async def _until_offsets(bootstrap, topic, count, timestamp=LATEST):
    """Waits until the sum of the partitions' offsets is at least `count`."""
    partitions = [
        {"partition_index": number, "timestamp": timestamp, "current_leader_epoch": -1}
        for number in range(PARTITIONS)
    ]
    request = {
        "replica_id": -1,
        "isolation_level": 0,
        "timeout": timedelta(seconds=10),
        "topics": [{"name": topic, "partitions": partitions}],
    }
    async with KafkaWire(int(bootstrap.rpartition(":")[2])) as wire:

        async def reached():
            [listed] = (await wire.ask(ApiKey.LIST_OFFSETS, 9, request)).topics
            total = sum(max(0, partition.offset) for partition in listed.partitions)
            assert total >= count, listed
            return total

        await eventually(reached, _DEADLINE_S, _POLL_S)


async def _remote_bytes(installation, jmx_port):
    """Returns Kafka's own count of the bytes that it has read from the remote tier."""
    argv = installation.argv(
        "org.apache.kafka.tools.JmxTool",
        f"--jmx-url=service:jmx:rmi:///jndi/rmi://{LOOPBACK}:{jmx_port}/jmxrmi",
        "--object-name=kafka.server:type=BrokerTopicMetrics,name=RemoteFetchBytesPerSec",
        *("--attributes=Count", "--one-time=true", "--report-format=properties"),
        jvm=("-XX:TieredStopAtLevel=1",),
    )
    ended = await run_program(argv, timeout_s=60)
    return int(re.search(rb":Count=(\d+)", ended.output)[1])


async def _until_idle(stack):
    """Waits until the work of the last trial is done, such as the deletion of its copy."""

    async def is_idle():
        before = _cpu_s(stack).total()
        await asyncio.sleep(1)
        return _cpu_s(stack).total() - before < _IDLE_CORES

    await eventually(is_idle, _DEADLINE_S)


def _cpu_s(stack):
    """Returns the CPU time so far of each process, with its children."""
    pids = {process.name: process.pid for process in stack.supervisor.status()}
    found = Counter({name: cpu_s_of(pid) for name, pid in pids.items() if name != "s3"})
    for child in psutil.Process().children():
        with suppress(psutil.NoSuchProcess):
            for name, word in (("connect", CONNECT), ("command", "aquifer_admin")):
                if word in child.cmdline():
                    found[name] = cpu_s_of(child.pid)
    return found


def _rates(start, cpu_s):
    (started_s, cpu_before_s), size = start, _RECORDS * _RECORD_BYTES
    used = cpu_s - cpu_before_s
    return {
        "mb_s": size / 1e6 / (time.monotonic() - started_s),
        "cpu_s_per_gib": used.total() / (size / 2**30),
        **{f"cpu_s_per_gib_{name}": value / (size / 2**30) for name, value in used.items()},
    }
