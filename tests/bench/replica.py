"""A read replica of Apache Kafka with the plugin, on a distant store.

`cold` compares it with the peer. `many` starts a replica of 10,000 partitions. AQUIFER_BENCH_ROUNDS sets the rounds.
"""

import asyncio
import os
import signal
import tempfile
import time
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import psutil
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as pb
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import KafkaClusterServiceStub
from aquifer_core.ids import KafkaUuid
from aquifer_core.upgrade.level import LATEST_LEVEL
from aquifer_rpc.channel import connect
from aquifer_standalone.kafka.cluster import name_of
from aquifer_standalone.read_replica import ReadReplica, ReplicaSettings
from aquifer_standalone.stack import Stack, StackSettings
from bench import load
from bench.far.relay import FAR, NEAR, Relay
from bench.kafka.plugin import running_sides
from bench.kafka.rounds import tiered
from bench.replication import _scaled as scaled
from bench.rounds import round_count, round_ratios, with_range
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec
from fixtures.polling import eventually
from fixtures.stack.read_replica import LATEST, Served

MIB, GIB = 1 << 20, 1 << 30
_PARTITIONS = 64
_SEGMENT_BYTES = 6 * MIB
_RESUME_S = 5
"""Kafka fences a broker that was paused, until its next heartbeat."""
_TOPICS, _PARTITIONS_A_TOPIC = 100, 100


async def cold():
    """First with Kafka's default settings, then with socket buffers that the kernel sizes."""
    for suffix, properties in (("", {}), ("_os_buffer", {"socket.send.buffer.bytes": "-1"})):
        relay = Relay()
        async with running_sides(relay, names=("kafka", "peer"), properties=properties) as running:
            suite, sides = running
            if not sides:
                return
            replica = ReadReplica(suite, ReplicaSettings(broker=properties))
            await replica.start()
            await _round(suite, sides, replica, relay, "warm", partitions=4, segments=8)
            rounds = [
                await _round(suite, sides, replica, relay, str(number))
                for number in range(scaled(round_count()))
            ]
        figures = round_ratios(rounds, _RATIOS)
        for name in rounds[0]:
            figures |= with_range(name, [each[name] for each in rounds])
        yield {f"{name}{suffix}": value for name, value in figures.items()}


_RATIOS = (
    ("cold_64p_over_peer", "cold_64p_mb_s", "peer_cold_64p_mb_s"),
    ("cpu_over_peer", "cpu_s_per_gib", "peer_cpu_s_per_gib"),
)


async def _round(suite, sides, replica, relay, name, *, partitions=_PARTITIONS, segments=1):
    """Every round has a new topic, so no side has its indexes or chunks."""
    source, found, ends = sides[0], {}, {}
    relay.use(NEAR)
    size_bytes = max(MIB, scaled(_SEGMENT_BYTES))
    for side in sides:
        config = {"segment.bytes": str(size_bytes)}
        await asyncio.to_thread(load.create_topic, side.bootstrap, name, partitions, config)
        total_bytes = partitions * segments * size_bytes
        await asyncio.to_thread(load.produce, side.bootstrap, name, partitions, total_bytes)
        ends[side.name], _ = await tiered(side, name, partitions)

    async def is_listed():
        described, _ = await Served(replica.bootstrap, name).described()
        return len(described.partitions) == partitions

    await eventually(is_listed)
    await asyncio.to_thread(os.sync)
    relay.use(FAR)
    ours = [each for each in source.processes if each is not _jvm(source)]
    ours += map(suite.supervisor.child, ("manager", "replica-metadata", "replica-1"))
    served = replace(source, bootstrap=replica.bootstrap, processes=ours)
    with ExitStack() as paused:
        # The source can then serve no byte, and no idle JVM's tasks compete with the side that is measured.
        paused.enter_context(_paused(source))
        for peer in sides[1:]:
            found |= await _consume(peer, relay, name, ends[peer.name], "peer_")
            paused.enter_context(_paused(peer))
        found |= await _consume(served, relay, name, ends[source.name], "")
    for side in sides:
        await asyncio.to_thread(load.delete_topic, side.bootstrap, name)
    await asyncio.sleep(_RESUME_S)
    return found


async def _consume(side, relay, topic, until, prefix):
    before = side.cpu_s(), relay.counts()[1]
    rate = await asyncio.to_thread(load.consume, side.bootstrap, topic, until)
    after = side.cpu_s(), relay.counts()[1]
    size_bytes = sum(until.values()) * load.RECORD_BYTES
    cpu_s, downloaded = ((b - a) / size_bytes for a, b in zip(before, after, strict=True))
    return {
        f"{prefix}cold_64p_mb_s": rate,
        f"{prefix}cpu_s_per_gib": cpu_s * GIB,
        f"{prefix}downloaded_over_consumed": downloaded,
    }


def _jvm(side):
    return next(each for each in side.processes if each.spec.name == name_of(1))


@contextmanager
def _paused(side):
    _jvm(side).signal(signal.SIGSTOP)
    try:
        yield
    finally:
        _jvm(side).signal(signal.SIGCONT)


async def many():
    """The source is a report, as the plugin sends it, since Kafka would need minutes for these
    partitions. They have no segments.
    """
    with tempfile.TemporaryDirectory(prefix="aquifer-bench-") as folder:
        async with Stack(
            StackSettings(data_dir=Path(folder), store_fsync=False, brokers=0)
        ) as suite:
            names = await _report_topics(suite)
            await suite.start_manager()
            replica = ReadReplica(suite, ReplicaSettings())
            started = time.perf_counter()
            await replica.start()
            await eventually(lambda: asyncio.to_thread(_lists, replica, names), interval_s=0.1)
            await Served(replica.bootstrap, names[-1], _PARTITIONS_A_TOPIC - 1).offset(LATEST)
            figures = {"ready_10k_s": time.perf_counter() - started}
            broker = psutil.Process(suite.supervisor.child("replica-1").pid)
            service = psutil.Process(suite.supervisor.child("replica-metadata").pid)
            figures["memory_10k_mb"] = broker.memory_info().rss / 1e6
            started = time.perf_counter()
            await asyncio.to_thread(_open_all, replica, names)
            figures["open_10k_s"] = time.perf_counter() - started
            before = {each: _cpu_s(each) for each in _services(suite)}
            await asyncio.sleep(20)
            figures["open_10k_idle_cores"] = sum(_cpu_s(e) - s for e, s in before.items()) / 20
            figures["open_10k_memory_mb"] = broker.memory_info().rss / 1e6
            figures["metadata_memory_10k_mb"] = service.memory_info().rss / 1e6
            return figures


async def _report_topics(suite):
    replicas = [
        pb.ReportedReplica(partition=each, led=pb.ReportedLog())
        for each in range(_PARTITIONS_A_TOPIC)
    ]
    topics = [
        pb.ReportedTopic(topic_id=str(KafkaUuid.random()), name=f"many-{each}", replicas=replicas)
        for each in range(scaled(_TOPICS))
    ]
    report = pb.KafkaBrokerReport(
        level=LATEST_LEVEL, cluster_id="source", broker_id=1, topics=topics, has_authorizer=False
    )
    async with connect(suite.address("metadata")) as channel:
        stub, ids = KafkaClusterServiceStub(channel), [each.topic_id for each in topics]
        await stub.ClaimKafkaTopics(pb.ClaimKafkaTopicsRequest(cluster_id="source", topic_ids=ids))
        await stub.ReportKafkaBroker(pb.ReportKafkaBrokerRequest(report=report))
    return [each.name for each in topics]


def _lists(replica, names):
    listed = AdminClient({"bootstrap.servers": replica.bootstrap}).list_topics(timeout=60).topics
    return all(each in listed for each in names)


def _open_all(replica, names):
    admin = AdminClient({"bootstrap.servers": replica.bootstrap})
    wanted = {
        TopicPartition(name, number): OffsetSpec.latest()
        for name in names
        for number in range(_PARTITIONS_A_TOPIC)
    }
    for each in admin.list_offsets(wanted, request_timeout=120).values():
        each.result()


def _services(suite):
    names = ("metadata", "replica-metadata", "replica-1")
    return [psutil.Process(suite.supervisor.child(each).pid) for each in names]


def _cpu_s(process):
    return sum(process.cpu_times()[:2])


PARTS = {"cold": cold, "many": many}
