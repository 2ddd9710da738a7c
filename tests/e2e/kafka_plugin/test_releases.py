"""The same jar in older releases of Apache Kafka, whose storage API has fewer methods.

test_tutorial.py runs the oldest and the newest release.
"""

import asyncio
from pathlib import Path

import pytest
from aquifer_standalone.kafka.cluster import KafkaCluster
from aquifer_standalone.kafka.installation import VERSIONS, KafkaUnavailableError, install
from fixtures.apache_kafka.cluster import (
    KAFKA_GROUP,
    GuestCluster,
    KafkaSuite,
    in_a_loop,
    kafka_stack_settings,
    kafka_topics_of,
)
from fixtures.apache_kafka.replicas import broker_configs
from fixtures.clients.kafka_traffic import assert_same, consume, records_of
from fixtures.supervised import running, skip_unless_ci
from kio.schema.errors import ErrorCode

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group(KAFKA_GROUP), pytest.mark.timeout(900)]


@pytest.mark.parametrize("version", VERSIONS[1:-1])
def test_an_older_release_tiers_and_reads_back(
    kafka_suite: KafkaSuite, kafka_plugin: Path, tmp_path: Path, version: str
) -> None:
    try:
        installation = in_a_loop(lambda: install(version))
    except KafkaUnavailableError as error:
        skip_unless_ci(f"Apache Kafka {version}", error)
    stack = kafka_suite.stack
    settings = kafka_stack_settings(tmp_path, installation, kafka_plugin, brokers=1).kafka
    assert settings is not None
    settings = stack.on_these_services(settings)
    cluster = KafkaCluster(settings, tmp_path)
    [spec] = cluster.specs()
    with running(spec, tmp_path) as supervisor:
        asyncio.run(_tier_and_read(GuestCluster(kafka_suite, cluster)))
        log = supervisor.child(spec.name).log_file.read_text(errors="replace")
    assert "Error occurred while reading the remote data" not in log
    assert "use a supported Kafka release" not in log


async def _tier_and_read(suite: KafkaSuite) -> None:
    async with kafka_topics_of(suite) as make:
        topic = await make(batches=2, assignment=((1,), (1,)))
        # Kafka names only its first log directory to the plugin, which must find the other.
        assert topic.folder(0).parent != topic.folder(1).parent
        await topic.produce(records_of(3), partition=1)
        await topic.until_offsets(1, local_start=2)
        acked = await topic.produce(records_of(7))
        offsets = await topic.until_cold()
        assert offsets.local_start == 6
        # The first read outlasts its fetch, so these releases interrupt it inside the plugin.
        with suite.paused("storage"):
            assert await topic.fetch(0) == (ErrorCode.none, 0)
        # On a busy machine a later interrupt could hit Kafka's own file I/O.
        async with broker_configs(topic, 1, {"remote.fetch.max.wait.ms": "60000"}):
            found = await asyncio.to_thread(consume, suite.bootstrap, topic.name, 7)
        assert_same(found, acked)
        await topic.alter(retention_bytes="1")
        await topic.until_offsets(log_start=6)
