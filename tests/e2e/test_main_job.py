"""The main job for each kind of topic: real Kafka clients, two brokers, the services, PostgreSQL and an S3 server."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from aquifer_core import __version__
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.clients.kafka_traffic import (
    assert_same,
    consume,
    consume_with_aiokafka,
    consume_with_kafka_python,
    produce,
    records_of,
)
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.scrub import scrub_topic, stored_objects
from fixtures.stack.suite import quick_settings, running_suite
from fixtures.stack.tiered_topic import SETTLE_S, SMALL_SEGMENT_BYTES, TieredTopic

TIERED = {"remote.storage.enable": "true", "local.retention.bytes": "1"}


@pytest.fixture(scope="module")
def suite(tmp_path_factory):
    """WAL epochs are short, so that WAL files are deleted within seconds."""
    settings = quick_settings(
        tmp_path_factory.mktemp("main-job"),
        brokers=2,
        coordinators=1,
        metadata={"AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "2000"},
        manager={
            "AQUIFER_MANAGER_WAL_INTERVAL_MS": "500",
            "AQUIFER_MANAGER_WAL_SCAN_INTERVAL_MS": "5000",
        },
    )
    with running_suite(settings) as running:
        yield running


@asynccontextmanager
async def replicated_topic(suite, name, config):
    """A topic whose acknowledgements need both brokers. It ends with a scrub and its deletion."""
    admin = AdminClient({"bootstrap.servers": suite.bootstrap, "log_level": 0})
    common = {"segment.bytes": str(SMALL_SEGMENT_BYTES), "min.insync.replicas": "2"}
    new = NewTopic(name, num_partitions=1, replication_factor=2, config=common | config)
    await asyncio.wrap_future(admin.create_topics([new])[name])
    topic = TieredTopic(suite, name, 1)
    await eventually(topic.is_served, SETTLE_S)
    yield topic
    await scrub_topic(suite, topic.tip())
    await topic.delete()
    await topic.until_gone()


async def write(topic, count, seed=0):
    records = records_of(count, seed=seed)
    return await asyncio.to_thread(
        produce, topic.suite.bootstrap, topic.name, records, enable_idempotence=True
    )


async def assert_every_client_reads(topic, acked):
    asked = (topic.suite.bootstrap, topic.name, len(acked))
    assert_same(await asyncio.to_thread(consume, *asked), acked)
    assert_same(await asyncio.to_thread(consume_with_kafka_python, *asked), acked)
    assert_same(await consume_with_aiokafka(*asked), acked)


async def test_a_classic_topic_stays_on_the_brokers(suite):
    async with replicated_topic(suite, "classic", {}) as topic:
        acked = await write(topic, 300)
        await assert_every_client_reads(topic, acked)
        offsets = await topic.offsets()
        assert (offsets.local_start, offsets.tiered, offsets.end) == (0, -1, 300)
        assert len(topic.local_bases()) > 1
        assert not stored_objects(suite, topic.tip())


async def test_a_tiered_topic_is_read_from_the_store(suite):
    async with replicated_topic(suite, "tiered", TIERED) as topic:
        acked = await write(topic, 300)
        offsets = await topic.until_cold()
        assert (offsets.log_start, offsets.end) == (0, 300)
        assert stored_objects(suite, topic.tip())
        await assert_every_client_reads(topic, acked)


async def test_a_diskless_topic_is_read_from_wal_files_and_then_from_segments(suite):
    async with replicated_topic(
        suite, "diskless", TIERED | {"diskless.enable": "true", "diskless.mode": "leader"}
    ) as topic:
        acked = await write(topic, 40)
        first_files = set(suite.stack.wal_keys(coordinated=False))
        assert first_files
        assert topic.local_bytes() < sum(len(record.value) for record in acked) // 4
        assert not await topic.segments()
        await assert_every_client_reads(topic, acked)

        acked += await write(topic, 260, seed=1)
        await topic.until_cold()
        await eventually(lambda: first_files.isdisjoint(suite.stack.wal_keys()), SETTLE_S, 0.2)
        await assert_every_client_reads(topic, acked)


async def test_a_coordinated_topic_is_read_from_wal_files_and_then_from_segments(suite):
    """DL-56, DL-63."""
    config = TIERED | {"diskless.enable": "true", "diskless.mode": "coordinator"}
    async with replicated_topic(suite, "coordinated", config) as topic:
        acked = await write(topic, 40)
        assert suite.stack.wal_keys(coordinated=True)
        assert not await topic.segments()
        await assert_every_client_reads(topic, acked)

        names = ("metadata", "manager", "storage")
        admin = AdminCommand(**{name: suite.stack.address(name) for name in names})
        status = (await admin.run("status", "--json")).document
        processes = [*status["services"], *status["brokers"], *status["coordinators"]]
        assert [row["version"] for row in processes] == [__version__] * 6
        made = await admin.json("topics", "create", "t", "--kind=coordinated", "--validate-only")
        assert made["topics"][0]["topic_kind"] == "coordinated"

        acked += await write(topic, 260, seed=1)

        async def is_cold():
            offsets = await topic.offsets()
            untiered = sum(len(record.value) for record in acked[offsets.local_start :])
            is_copied = not (await topic.described()).copy_lag_segments
            return is_copied and untiered < SMALL_SEGMENT_BYTES

        await eventually(is_cold, SETTLE_S, 0.1)
        assert not topic.folder().exists()
        assert stored_objects(suite, topic.tip())
        await assert_every_client_reads(topic, acked)
