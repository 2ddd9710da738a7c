"""Kafka Streams with exactly_once_v2 on diskless topics."""

import asyncio
import signal
import subprocess
import time
from collections import Counter, defaultdict
from contextlib import closing
from pathlib import Path

import pytest
from aquifer_standalone.kafka.installation import KafkaUnavailableError, maven
from aquifer_standalone.stack import Stack, StackSettings
from confluent_kafka import Consumer, TopicPartition
from fixtures.clients.wire_transactions import id_coordinated_by
from fixtures.supervised import skip_unless_ci
from history.workloads import Workload

_SOURCES = Path(__file__).parents[1] / "fixtures" / "apache_kafka" / "kafka_java"
_DEADLINE_S = 180


def _has_compiler(installation):
    return (Path(installation.java).resolve().parent / "javac").exists()


@pytest.fixture
async def streams_command(kafka_installation, tmp_path):
    try:
        if not _has_compiler(kafka_installation):
            raise KafkaUnavailableError("there is no JDK")
        await maven(
            _SOURCES / "streams-pom.xml",
            "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies",
            f"-Dkafka.version={kafka_installation.version}",
            f"-DoutputDirectory={tmp_path / 'jars'}",
            "-DincludeArtifactIds=kafka-streams,rocksdbjni",
        )
    except KafkaUnavailableError as error:
        skip_unless_ci("Kafka Streams", error)
    jvm = ("-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
    *options, class_path, program = kafka_installation.argv(
        str(_SOURCES / "CountingStream.java"), jvm=jvm
    )
    return [*options, f"{class_path}:{tmp_path / 'jars'}/*", program]


@pytest.mark.timeout(600)
async def test_counts_are_exact_across_a_broker_kill(streams_command, tmp_path):
    """DL-48: the changelog is a classic topic, so every transaction spans both kinds."""
    sent, counts = Counter(), defaultdict(list)
    log = tmp_path / "streams.log"

    stack_settings = StackSettings(
        data_dir=tmp_path / "cluster",
        brokers=3,
        fsync=False,
        broker={"group.initial.rebalance.delay.ms": "0"},
    )

    def run_until(done, *, sending):
        deadline = time.monotonic() + _DEADLINE_S
        while not done():
            assert streams.returncode is None, log.read_text()[-4000:]
            assert time.monotonic() < deadline, log.read_text()[-4000:]
            for partition, key in enumerate([b"a", b"b", b"c"] if sending else []):
                producer.produce("input", b"x", key, partition=partition)
                sent[key] += 1
            for message in consumer.consume(1000, 0.3):
                if not message.error():
                    counts[message.key()].append(int(message.value()))

    def reached(targets):
        return lambda: all(len(counts[key]) >= count for key, count in targets.items())

    async with Stack(stack_settings) as cluster:
        topics = [Workload(name, diskless_enable="true") for name in ("input", "output")]
        for topic in topics:
            await asyncio.to_thread(topic.create, cluster.bootstrap)
        producer = topics[0].producer(cluster.bootstrap)
        settings = {
            "bootstrap.servers": cluster.bootstrap,
            "group.id": "reader",
            "enable.auto.commit": False,
            "topic.metadata.refresh.interval.ms": 1000,
            "log_level": 0,
        }
        with log.open("wb") as errors, closing(Consumer(settings)) as consumer:
            consumer.assign([TopicPartition("output", number, 0) for number in range(3)])
            # Broker 2 coordinates the group and leads a partition of every topic.
            application = id_coordinated_by(2)
            streams = await asyncio.create_subprocess_exec(
                *streams_command,
                cluster.bootstrap,
                application,
                tmp_path / "state",
                stdin=subprocess.PIPE,
                stderr=errors,
            )
            try:
                await asyncio.to_thread(run_until, lambda: len(counts) == 3, sending=True)
                broker = cluster.supervisor.child("broker-2")
                broker.signal(signal.SIGKILL)
                await broker.stop()
                later = {key: count + 10 for key, count in sent.items()}
                await asyncio.to_thread(run_until, reached(later), sending=True)
                assert await asyncio.to_thread(producer.flush, _DEADLINE_S) == 0
                # A last record in each partition: duplicates of earlier ones would come before it.
                for partition in range(3):
                    producer.produce("input", b"x", b"end %d" % partition, partition=partition)
                    sent[b"end %d" % partition] = 1
                await asyncio.to_thread(run_until, reached(sent), sending=False)
            finally:
                streams.stdin.close()
                await streams.wait()
            outputs = await asyncio.to_thread(topics[1].read_all, cluster.bootstrap)
    assert counts == {key: list(range(1, count + 1)) for key, count in sent.items()}
    assert sum(map(len, outputs)) == sent.total()
