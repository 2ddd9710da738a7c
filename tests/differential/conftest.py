"""One broker node and one broker of Apache Kafka, shared by the differential tests."""

import re

import pytest
from aquifer_standalone.kafka.cluster import KafkaSettings
from aquifer_standalone.stack import StackSettings
from fixtures.apache_kafka.differential import Probe, assert_same
from fixtures.scheduling import group_fixture
from fixtures.stack.suite import running_suite


@group_fixture
def both_brokers(kafka_installation, tmp_path_factory):
    shared = {
        "auto.create.topics.enable": "false",
        "group.initial.rebalance.delay.ms": "0",
        "log.cleaner.backoff.ms": "200",
        "log.cleaner.dedupe.buffer.size": "4000000",
    }
    jvm = ("-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
    settings = StackSettings(
        data_dir=tmp_path_factory.mktemp("differential"),
        brokers=1,
        fsync=False,
        broker=shared,
        kafka=KafkaSettings(installation=kafka_installation, properties=shared, jvm=jvm),
    )
    with running_suite(settings) as suite:
        yield suite.stack.kafka.bootstrap, suite.bootstrap


@pytest.fixture
def probes(both_brokers, request):
    """Probes for Kafka and for the broker node."""
    name = re.sub(r"[\W_]", "-", request.node.name)
    return [Probe(int(address.rpartition(":")[2]), name) for address in both_brokers]


@pytest.fixture
def compare(probes):
    async def run(scenario, differs=None):
        for probe in probes:
            await scenario(probe)
        assert_same(probes[0].transcript, probes[1].transcript, differs or {})

    return run
