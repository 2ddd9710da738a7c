"""Moves topics from three brokers of Apache Kafka, while they are written to, compacted and
expired, and processes restart.
"""

import asyncio
import itertools
import random
from contextlib import closing

import pytest
from aquifer_standalone.kafka.cluster import name_of
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from fixtures.apache_kafka.java_clients import JavaClients
from fixtures.apache_kafka.linking import WAIT_S, Move, running_beside_kafka
from fixtures.clients.kafka_clients import create_topic, in_thread, produce
from fixtures.polling import eventually
from fixtures.stack.read_replica import EARLIEST, LATEST, Served
from history.clients import CLIENT, ClientThreads

pytestmark = [pytest.mark.wide, pytest.mark.alone, pytest.mark.timeout(900)]

PARTITIONS = 3
EARLIEST_LOCAL = -4
ROLLING = {"segment_ms": "2000", "min_insync_replicas": "2"}
COMPACTED = ROLLING | {"cleanup_policy": "compact", "min_cleanable_dirty_ratio": "0.01"}
LOADED = ("kept", "expiring", "compacted", "thinned")
TIERED = {"remote_storage_enable": "true", "local_retention_ms": "1"}


def write(bootstrap, stopping):
    """Transactions over all partitions, with tombstones. Every third is aborted."""
    rng, producer = random.Random(1), None
    for number in itertools.count():
        if stopping.wait(0.1):
            return
        try:
            if producer is None:
                producer = Producer(
                    CLIENT
                    | {
                        "bootstrap.servers": bootstrap,
                        "transactional.id": "load",
                        "compression.type": "lz4",
                    }
                )
                producer.init_transactions(WAIT_S)
            producer.begin_transaction()
            for topic, partition, _ in itertools.product(LOADED, range(PARTITIONS), range(5)):
                value = rng.randbytes(100) if rng.random() < 0.9 else None
                producer.produce(topic, value, str(rng.randrange(50)), partition)
            producer.flush(WAIT_S)
            (producer.commit_transaction if number % 3 else producer.abort_transaction)(WAIT_S)
        except KafkaException:
            producer = None


def latest_values(bootstrap, topic, partitions=PARTITIONS):
    settings = {"group.id": "none", "enable.auto.commit": False, "enable.partition.eof": True}
    values, ended = {}, set()
    with closing(Consumer(CLIENT | {"bootstrap.servers": bootstrap} | settings)) as consumer:
        consumer.assign(
            [TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(partitions)]
        )
        while len(ended) < partitions:
            if not (message := consumer.poll(WAIT_S)).error():
                values[message.partition(), message.key()] = message.offset(), message.value()
            elif message.error().code() == KafkaError._PARTITION_EOF:
                ended.add(message.partition())
    return {key: found for key, found in values.items() if found[1] is not None}


def set_config(bootstrap, topic, key, value):
    admin = AdminClient(CLIENT | {"bootstrap.servers": bootstrap})
    entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource("topic", topic, incremental_configs=[entry])
    admin.incremental_alter_configs([resource])[resource].result(WAIT_S)


async def assert_ranges_are_equal(move, topic, rng):
    """Compares the batches that have records, markers included."""
    for number, isolation in itertools.product(range(PARTITIONS), (0, 1)):
        sides = [Served(bootstrap, topic, number) for bootstrap in (move.source, move.target)]
        start = max([await side.offset(EARLIEST) for side in sides])
        end = min([await side.offset(LATEST, 1) for side in sides])
        assert start < end
        for first in (start, *rng.choices(range(start, end), k=2)):
            max_bytes, max_offsets = rng.choice(((1, 30), (1 << 20, 300)))
            part = range(first, min(end, first + rng.randint(1, max_offsets)))
            found = await asyncio.gather(
                *(side.batches(part, isolation, max_bytes) for side in sides)
            )
            theirs, ours = (
                [bytes(batch.data) for batch in batches if batch.record_count] for batches in found
            )
            assert ours == theirs, (topic, number, isolation, part)


@pytest.mark.parametrize("has_plugin", [False, True])
async def test_both_sides_are_equal_after_leader_changes_compaction_and_expiry(
    kafka_installation, kafka_plugin, java_process, tmp_path, has_plugin
):
    """Each replica compacts by itself, so only `thinned`, which is linked once its compaction has
    stopped, is equal byte for byte.
    """
    # Kafka serves one remote segment in each fetch. With more of them, a comparison on two cores falls behind the load.
    tiering = TIERED | {"segment_ms": "8000"} if has_plugin else {}
    rng, errors = random.Random(2), []
    topics = {
        "kept": ROLLING | tiering | {"retention_ms": "-1"},
        "expiring": ROLLING | tiering | {"retention_ms": "20000"},
        "compacted": COMPACTED,
        "thinned": COMPACTED,
    }
    with running_beside_kafka(
        tmp_path, kafka_installation, kafka_plugin if has_plugin else None
    ) as suite:
        move, load = Move(suite.stack), ClientThreads(errors, write)
        for topic, configs in topics.items():
            await in_thread(
                lambda t=topic, c=configs: create_topic(move.source, t, PARTITIONS, 3, **c)
            )
        await in_thread(create_topic, move.source, "numbers", 1, 3)
        await in_thread(produce, move.source, "numbers", [b"%d" % number for number in range(100)])
        load.start(move.source)
        try:
            await eventually(offset_above(Served(move.source, "expiring"), EARLIEST), WAIT_S, 0.5)
            if has_plugin:
                await eventually(
                    offset_above(Served(move.source, "kept"), EARLIEST_LOCAL), WAIT_S, 0.5
                )
            await move.create("--delay=1s", "--topics=kept|expiring|compacted|numbers")
            for process in (name_of(2), "manager", name_of(3), "metadata"):
                await (suite.restart if process.startswith("kafka") else suite.kill)(process)
                await suite.wait_ready(process)
                end = await Served(move.source, "kept").offset(LATEST)
                await eventually(
                    offset_above(Served(move.target, "kept"), LATEST, end), WAIT_S, 0.5
                )
                await assert_ranges_are_equal(move, "kept", rng)
            await move.run("verify", "compacted", "kept")
            await in_thread(set_config, move.source, "expiring", "retention.ms", "-1")
            await in_thread(set_config, move.source, "thinned", "min.compaction.lag.ms", "3600000")
        finally:
            await asyncio.to_thread(load.stop)
        assert errors == []

        on_kafka, on_nodes = (
            JavaClients(java_process, bootstrap) for bootstrap in (move.source, move.target)
        )
        try:
            member = await on_kafka.consumer(
                "numbers", "read_committed", group_id="billing", enable_auto_commit="true"
            )
            await member.subscribe()
            await eventually(member.poll, WAIT_S)
            await member.read(100)
            await on_kafka.close_all()
            await in_thread(produce, move.source, "numbers", [b"100"])
            await move.run("alter", "--topics=.*")
            await move.until(lambda link: "thinned" in {row["topic"] for row in link["topics"]})
            await move.finish()
            assert await in_thread(produce, move.target, "numbers", [b"101"]) == [101]
            member = await on_nodes.consumer("numbers", "read_committed", group_id="billing")
            await member.subscribe()
            received = await eventually(member.poll, WAIT_S)
            assert received + await member.read(102) == [(100, "100"), (101, "101")]
        finally:
            await asyncio.gather(on_kafka.close_all(), on_nodes.close_all())

        for topic in ("kept", "expiring", "thinned"):
            await assert_ranges_are_equal(move, topic, rng)
        for topic, number in itertools.product(topics, range(PARTITIONS)):
            theirs, ours = (
                Served(bootstrap, topic, number) for bootstrap in (move.source, move.target)
            )
            for bound in (EARLIEST, LATEST):
                assert await ours.offset(bound) == await theirs.offset(bound), (topic, number)
        assert await Served(move.target, "expiring").offset(EARLIEST) > 0
        thinned = await Served(move.target, "thinned").batches(range(100))
        assert sum(batch.record_count for batch in thinned) < 100
        theirs, ours = [
            await in_thread(latest_values, side, "compacted") for side in (move.source, move.target)
        ]
        assert ours == theirs != {}
        status = await move.admin.run("status", "--json")
        assert status.code == 0, status


def offset_above(partition, timestamp, above=0):
    async def is_above():
        return await partition.exists() and await partition.offset(timestamp) > above

    return is_above


async def test_tiered_history_comes_from_the_bucket_and_stays_the_sources(
    kafka_installation, kafka_plugin, tmp_path
):
    with running_beside_kafka(tmp_path, kafka_installation, kafka_plugin, brokers=1) as suite:
        move = Move(suite.stack)
        await in_thread(
            lambda: create_topic(move.source, "t", segment_bytes=str(1 << 20), **TIERED)
        )
        await in_thread(produce, move.source, "t", [random.randbytes(10_000) for _ in range(1000)])
        await eventually(offset_above(Served(move.source, "t"), EARLIEST_LOCAL, 800), WAIT_S, 0.5)
        before = await asyncio.to_thread(suite.stack.object_sizes, "t-")

        await move.create()
        link = await move.until_caught_up()
        await move.run("verify")
        await move.run("delete", "--yes")

        assert link["bucket_bytes"] >= sum(
            size for key, size in before.items() if key.endswith(".log")
        )
        assert link["bucket_bytes"] + link["broker_bytes"] < 10_500_000
        assert (await asyncio.to_thread(suite.stack.object_sizes, "t-")).items() >= before.items()


async def test_a_key_whose_tombstone_went_while_the_link_was_down_does_not_return(
    kafka_installation, tmp_path
):
    with running_beside_kafka(tmp_path, kafka_installation, brokers=1) as suite:
        move = Move(suite.stack)
        configs = COMPACTED | {
            "min_insync_replicas": "1",
            "segment_ms": "500",
            "delete_retention_ms": "2000",
        }
        await in_thread(lambda: create_topic(move.source, "t", **configs))
        producer = Producer(CLIENT | {"bootstrap.servers": move.source})

        async def send(key, value):
            producer.produce("t", value, key)
            assert not await asyncio.to_thread(producer.flush, WAIT_S)

        async def tombstone_is_gone():
            await send(b"other", b"1")
            batches = await Served(move.source, "t").batches(range(2))
            return not any(batch.record_count for batch in batches)

        await send(b"erased", b"secret")
        await move.create()
        await move.until(lambda link: [row["copied_offsets"] for row in link["topics"]] == [1])
        async with suite.stopped("manager"):
            await send(b"erased", None)
            await eventually(tombstone_is_gone, WAIT_S, 0.6)
        await move.finish()

        assert list(await in_thread(latest_values, move.target, "t", 1)) == [(0, b"other")]
