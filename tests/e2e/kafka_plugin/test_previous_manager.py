"""A broker moves from Kafka's LocalTieredStorage to the plugin and keeps its history."""

import asyncio
from contextlib import contextmanager
from dataclasses import replace

import pytest
from aquifer_standalone.kafka.cluster import KafkaCluster
from aquifer_standalone.kafka.installation import FILES, install, maven
from fixtures.apache_kafka.cluster import (
    SETTLE_S,
    GuestCluster,
    KafkaTopic,
    kafka_stack_settings,
    running_kafka,
    tiered_configs,
)
from fixtures.clients.kafka_traffic import assert_same, consume, records_of
from fixtures.polling import eventually
from fixtures.stack.scrub import stored_objects
from fixtures.supervised import running

VERSION = "4.0.2"
LOCAL_TIERED_STORAGE = "org.apache.kafka.server.log.remote.storage.LocalTieredStorage"


@pytest.mark.timeout(900)
@pytest.mark.usefixtures("kafka_installation")
def test_the_previous_manager_serves_and_deletes_its_segments(kafka_plugin, tmp_path):
    jars, old_store = tmp_path / "jars", tmp_path / "old-store"
    artifact = f"-Dartifact=org.apache.kafka:kafka-storage:{VERSION}:jar:test"
    asyncio.run(maven(FILES / "pom.xml", "dependency:copy", artifact, f"-DoutputDirectory={jars}"))
    settings = kafka_stack_settings(
        tmp_path, asyncio.run(install(VERSION)), kafka_plugin, brokers=1
    )
    before = {
        "remote.log.storage.manager.class.name": LOCAL_TIERED_STORAGE,
        "remote.log.storage.manager.class.path": f"{jars}/*",
        "rsm.config.dir": str(old_store),
    }
    after = {
        "rsm.config.aquifer.previous.class.name": LOCAL_TIERED_STORAGE,
        "rsm.config.aquifer.previous.class.path": f"{jars}/*",
        "rsm.config.aquifer.previous.config.dir": str(old_store),
    }
    with running_kafka(replace(settings, kafka=None)) as services:
        with broker(services, settings.kafka, before, tmp_path / "broker") as suite:
            acked = asyncio.run(tier_history(suite))
        assert start_offsets(old_store) == [0, 1, 2]
        assert not stored_objects(services)
        with broker(services, settings.kafka, after, tmp_path / "broker") as suite:
            asyncio.run(read_and_delete(suite, acked, old_store))


@contextmanager
def broker(services, kafka, properties, folder):
    folder.mkdir(exist_ok=True)
    kafka = replace(kafka, properties={**kafka.properties, **properties})
    cluster = KafkaCluster(services.stack.on_these_services(kafka), folder)
    [spec] = cluster.specs()
    with running(spec, folder):
        yield GuestCluster(services, cluster)


def start_offsets(old_store):
    return sorted(int(file.name[:20]) for file in old_store.rglob("*.log"))


async def tier_history(suite):
    topic = KafkaTopic(suite, "history", 1)
    await topic.create_on(tiered_configs(), [[1]])
    acked = await topic.produce(records_of(4))
    await topic.until_offsets(local_start=3, tiered=2)
    return acked


async def read_and_delete(suite, acked, old_store):
    topic = KafkaTopic(suite, "history", 1)
    await topic.refresh()
    acked += await topic.produce(records_of(2, seed=1))
    await topic.until_offsets(local_start=5, tiered=4)
    assert start_offsets(old_store) == [0, 1, 2]
    assert stored_objects(suite)
    assert_same(await asyncio.to_thread(consume, suite.bootstrap, topic.name, len(acked)), acked)

    await topic.delete_records(1)
    await eventually(lambda: start_offsets(old_store) == [1, 2], timeout_s=SETTLE_S)
    # Kafka abandons a topic's remote deletion if a segment that it listed is deleted meanwhile.
    await topic.until_settled()
    await topic.delete()
    await eventually(lambda: not stored_objects(suite), timeout_s=SETTLE_S, interval_s=0.1)
    assert start_offsets(old_store) == []
