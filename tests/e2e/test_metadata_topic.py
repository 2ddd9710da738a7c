"""Tiered storage on three broker processes without `remote.log.metadata.manager.class.name` (SR-3)."""

import asyncio
from dataclasses import replace

import pytest
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_client.topic_metadata.config import CACHE_FILE
from aquifer_core.cluster_metadata.metadata_topic import DEFAULT_NAME
from aquifer_core.java_hash import metadata_partition
from aquifer_rpc.channel import connect
from confluent_kafka.admin import AdminClient
from fixtures.clients.kafka_traffic import assert_same, consume, produce, records_of
from fixtures.metadata.metadata_topic import topic_manager
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.scrub import stored_objects
from fixtures.stack.suite import assert_nothing_unforeseen, quick_settings, running_suite
from fixtures.stack.tiered_topic import SETTLE_S, tiered_topics

PARTITIONS = 4


@pytest.fixture(scope="module")
def suite(tmp_path_factory):
    settings = quick_settings(
        tmp_path_factory.mktemp("metadata-topic"),
        brokers=3,
        broker={"remote.log.metadata.topic.num.partitions": str(PARTITIONS)},
        metadata={
            "AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "2000",
            "AQUIFER_METADATA_CLUSTER__BROKER_LEASE_MS": "9000",
        },
        manager={
            "AQUIFER_MANAGER_WAL_INTERVAL_MS": "1000",
            "AQUIFER_MANAGER_WAL_SCAN_INTERVAL_MS": "5000",
        },
    )
    with running_suite(replace(settings, metadata_topic=True)) as running:
        running.metadata_role = lambda: topic_manager(running.stack.address("metadata"))
        yield running
        assert_nothing_unforeseen(running, ("Traceback", "metadata_cache_discarded"))


@pytest.fixture
async def topics(suite):
    """Every topic ends with a scrub and with its deletion, which must empty the bucket."""
    async with tiered_topics(suite) as make:
        yield make


async def write(topic, count=200):
    return await asyncio.to_thread(
        produce,
        topic.suite.bootstrap,
        topic.name,
        records_of(count),
        batch_size=16_000,
        enable_idempotence=True,
    )


async def assert_readable(topic, records):
    start, end = records[0].offset, records[-1].offset + 1
    assert_same(
        await asyncio.to_thread(consume, topic.suite.bootstrap, topic.name, end, start=start),
        records,
    )


async def until_partitions(suite, name, condition):
    admin = AdminClient({"bootstrap.servers": suite.bootstrap, "log_level": 0})

    async def check():
        found = (
            (await asyncio.to_thread(admin.list_topics, name, timeout=60)).topics[name].partitions
        )
        return all(map(condition, found.values())) and found

    return await eventually(check, timeout_s=SETTLE_S, interval_s=0.2)


async def reassign(topic, *replicas):
    async with connect(topic.suite.stack.address("metadata")) as channel:
        await GrpcClusterMetadata(channel, deadline_s=60).reassign({(topic.name, 0): replicas})
    found = await until_partitions(
        topic.suite, topic.name, lambda each: set(each.isrs) == set(replicas)
    )
    topic.leaders[0] = found[0].leader


async def test_copy_cold_read_commands_retention_and_deletion(suite, topics):
    topic = await topics()
    records = await write(topic, 400)
    await topic.until_cold()
    await assert_readable(topic, records)
    assert (await topic.list_offset(records[70].timestamp_ms))[1] == 70

    cli = AdminCommand(
        **{name: suite.stack.address(name) for name in ("metadata", "manager", "storage")}
    )
    for line in ("topics describe", "scrub", "why", "partitions pause", "partitions resume"):
        await cli.json(*line.split(), topic.name)
    for line in ("segments list", "segments verify --topic", "metadata rebuild --apply --topic"):
        refused = await cli.run(*line.split(), topic.name)
        assert (refused.code, "needs segment metadata in PostgreSQL" in refused.err) == (1, True), (
            refused
        )

    before = await asyncio.to_thread(stored_objects, suite, topic.tip())
    await topic.alter(retention_bytes="200000")
    await topic.until_start_at_least(130)
    await topic.until_expired_to(200_000)
    assert await asyncio.to_thread(stored_objects, suite, topic.tip()) < before
    await assert_readable(topic, records[(await topic.offsets()).log_start :])


@pytest.mark.wide
async def test_reassignment_then_failover_of_both_leaders(suite, topics):
    """SR-24, SR-28, SR-29, SR-31."""
    topic = await topics()
    sources = await until_partitions(suite, DEFAULT_NAME, lambda each: len(each.isrs) == 3)
    victim = sources[metadata_partition(topic.name, 0, PARTITIONS)].leader
    first, heir = {1, 2, 3} - {victim}
    await reassign(topic, first)
    records = await write(topic)
    await topic.until_cold()

    await reassign(topic, victim)
    await assert_readable(topic, records)
    await reassign(topic, victim, heir)
    assert (suite.stack.log_dir(heir) / CACHE_FILE).exists()

    async with suite.down(f"broker-{victim}"):
        await suite.kill("manager")
        await until_partitions(suite, topic.name, lambda each: each.leader == heir)
        await reassign(topic, heir)
        records += await write(topic)
        await topic.until_cold()
        await assert_readable(topic, records)


@pytest.mark.wide
async def test_a_diskless_topic_is_tiered_and_releases_its_wal_files(suite, topics):
    topic = await topics(diskless_enable="true", diskless_mode="leader", segment_ms="2000")
    records = await write(topic)

    async def is_released():
        is_tiered = (await topic.offsets()).tiered == records[-1].offset
        return is_tiered and not await asyncio.to_thread(suite.stack.wal_keys)

    await eventually(is_released, timeout_s=SETTLE_S, interval_s=0.5)
    await assert_readable(topic, records)
    await topic.delete()
