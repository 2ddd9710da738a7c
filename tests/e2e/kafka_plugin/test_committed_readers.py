"""A `read_committed` consumer of a long history loads few indexes, and sees no aborted record, on
every release (KAFKA-16780).
"""

import asyncio
import io
from contextlib import AsyncExitStack
from dataclasses import replace

import psycopg
import pytest
from aquifer_core.segment import IndexType
from aquifer_standalone.kafka.installation import NEWEST, VERSIONS
from aquifer_standalone.stack import BUCKET
from confluent_kafka import Producer
from fixtures.apache_kafka.cluster import SETTLE_S, KafkaTopic, tiered_configs
from fixtures.apache_kafka.operator import Operator
from fixtures.apache_kafka.own_suite import own_suite, release
from fixtures.apache_kafka.reads import remote_reads
from fixtures.apache_kafka.replicas import lead, reassign
from fixtures.clients.kafka_traffic import Record, consume, records_of
from fixtures.polling import eventually
from fixtures.stack.scrub import stored_objects

pytestmark = [pytest.mark.wide, pytest.mark.timeout(900)]

RUN = 30
"""Segments without an aborted transaction, between those that have one."""


async def write_history(topic, between=None):
    """Writes a segment for each record, with an abort far behind its records. Returns the committed values."""
    settings = {"bootstrap.servers": topic.suite.bootstrap, "transactional.id": topic.name}
    producer, committed = Producer(settings), []
    await asyncio.to_thread(producer.init_transactions, SETTLE_S)

    async def plain():
        values = [b"%d" % (len(committed) + number) for number in range(RUN)]
        await topic.produce([Record(value=value) for value in values])
        committed.extend(values)

    await plain()
    producer.begin_transaction()
    producer.produce(topic.name, b"aborted", partition=0)
    await asyncio.to_thread(producer.flush, SETTLE_S)
    await plain()
    if between:
        await between()
        await plain()
    await asyncio.to_thread(producer.abort_transaction, SETTLE_S)
    await plain()
    await topic.until_cold()
    return committed


async def assert_is_read_cheaply(topic, committed):
    async def is_recorded():
        # A change of leader can leave an unfinished copy.
        finished = [e for e in await topic.segments() if e.state.name == "COPY_SEGMENT_FINISHED"]
        return sum(not each.txn_index_empty for each in finished) == 1

    await eventually(is_recorded, timeout_s=SETTLE_S, interval_s=0.2)
    bootstrap, end = topic.suite.bootstrap, (await topic.offsets()).end
    async with remote_reads(topic) as reads:
        assert await committed_fetch(topic, RUN) == [RUN]
        await reads.were({topic.leaders[0]: [RUN]})
        # Its own segment, the one with the abort, and on 3.9 the one before that.
        assert 2 <= (await reads.indexes())["OFFSET"] <= 3
    assert [
        r.value for r in await asyncio.to_thread(consume, bootstrap, topic.name, end)
    ] == committed


def upgrade(suite, name, version):
    """The stopped broker will start with that release."""
    child, jvm = suite.stack.supervisor.child(name), suite.cluster.settings.jvm
    argv = release(version).argv("kafka.Kafka", child.spec.argv[-1], jvm=jvm)
    child.spec = replace(child.spec, argv=argv)


async def committed_fetch(topic, offset):
    """Returns the first offsets of the aborted transactions that a fetch names."""
    while not (found := await topic.fetched(offset, isolation_level=1)).records:
        assert not found.error_code
    return [each.first_offset for each in found.aborted_transactions]


@pytest.mark.parametrize("version", VERSIONS)
async def test_the_search_for_aborts_skips_segments_across_leaders(version, kafka_plugin, tmp_path):
    with own_suite(tmp_path, version, kafka_plugin, brokers=2) as suite:
        topic = KafkaTopic(suite, "history", 1)
        await topic.create_on(tiered_configs(), [(1, 2)])

        async def change_leader():
            await reassign(topic, {0: [2, 1]})
            await lead(topic, 2)

        await assert_is_read_cheaply(topic, await write_history(topic, change_leader))


def forget_empty_indexes(suite):
    """Stored by 0.6.0: segments of Kafka 3.9 without a record of which lack a transaction index."""
    dsn = suite.stack.supervisor.child("metadata").spec.env["AQUIFER_METADATA_DATABASE__DSN"]
    with psycopg.connect(dsn) as connection:
        for table in ("remote_log_segment", "remote_log_segment_epoch"):
            connection.execute(f"UPDATE {table} SET txn_index_empty = false")


@pytest.mark.parametrize("version", [VERSIONS[-1], NEWEST])
async def test_empty_indexes_of_stored_segments_are_recorded_after_a_start(
    version, kafka_plugin, tmp_path
):
    with own_suite(tmp_path, VERSIONS[-1], kafka_plugin) as suite:
        topic = KafkaTopic(suite, "history", 1)
        await topic.create_on(tiered_configs(), [(1,)])
        committed = await write_history(topic)

        async with suite.stopped("kafka-1"):
            forget_empty_indexes(suite)
            assert not any(each.txn_index_empty for each in await topic.segments())
            upgrade(suite, "kafka-1", version)
        await topic.until_led_by(1)
        await assert_is_read_cheaply(topic, committed)


async def abort_around(topic, name, records):
    """Writes a record, then plain ones, and aborts the first."""
    settings = {"transactional.id": name, "transaction.timeout.ms": 600_000}
    producer = Producer({"bootstrap.servers": topic.suite.cluster.address(1), **settings})
    await asyncio.to_thread(producer.init_transactions, SETTLE_S)
    producer.begin_transaction()
    producer.produce(topic.name, b"aborted", partition=0)
    await asyncio.to_thread(producer.flush, SETTLE_S)
    await records()
    end = (await topic.offsets()).end
    await asyncio.to_thread(producer.abort_transaction, SETTLE_S)
    await topic.until_offsets(end=end + 1)


@pytest.mark.parametrize("version", [VERSIONS[-1], NEWEST])
async def test_a_segment_that_was_missing_for_a_while_keeps_its_aborts(
    version, kafka_plugin, tmp_path
):
    with own_suite(tmp_path, version, kafka_plugin) as suite:
        topic = KafkaTopic(suite, "restored", 1)
        await topic.create_on(tiered_configs(), [(1,)])
        await abort_around(topic, "id", lambda: topic.produce(records_of(1)))
        await topic.produce(records_of(2))
        await topic.until_cold()
        [marker] = [each for each in await topic.segments() if each.start_offset == 2]
        [key] = [k for k in stored_objects(suite) if k.endswith(f"{marker.segment_id.id}.manifest")]
        store = suite.stack.s3.target.client()
        manifest = store.get_object(BUCKET, key).read()

        # Kafka has the segment's other indexes, as if the object had vanished between its reads.
        [cache] = tmp_path.rglob("remote-log-index-cache")
        async with suite.storage_role() as storage:
            for kind, suffix in ((IndexType.OFFSET, "index"), (IndexType.TIMESTAMP, "timeindex")):
                index = await storage.fetch_index(marker, kind)
                (cache / f"2_{marker.segment_id.id}.{suffix}").write_bytes(index)
        async with suite.stopped("storage"):
            store.remove_object(BUCKET, key)
        operator, served = Operator(suite), []

        async def is_reported():
            served.append((await topic.fetched(0, isolation_level=1)).records)
            return "offsets_unreadable" in (await operator.run("status", "--json")).out

        await eventually(is_reported, timeout_s=SETTLE_S, interval_s=0.2)
        assert not any(served)

        store.put_object(BUCKET, key, io.BytesIO(manifest), len(manifest))
        await suite.restart("storage")
        assert await eventually(lambda: committed_fetch(topic, 0), timeout_s=SETTLE_S) == [0]


async def test_the_search_for_aborts_does_not_follow_what_an_election_gave_up(
    kafka_plugin, tmp_path
):
    """The new lineage has the abort at offset 4, and the old one that of another producer at 12."""
    with own_suite(tmp_path, VERSIONS[-1], kafka_plugin, brokers=3) as suite:
        # The transactions' coordinator must stay available.
        await KafkaTopic(suite, "__transaction_state", 1).create_on(
            {"cleanup.policy": "compact"}, [(1,)]
        )
        topic = KafkaTopic(suite, "unclean", 1)
        await topic.create_on(
            {**tiered_configs(), "unclean.leader.election.enable": "true"}, [(2, 3)]
        )

        async with AsyncExitStack() as without_old_leader:
            async with AsyncExitStack() as without_follower:

                async def diverge():
                    await topic.produce(records_of(2))
                    await without_follower.enter_async_context(suite.stopped("kafka-3"))
                    await topic.produce(records_of(8))
                    await abort_around(topic, "other", lambda: asyncio.sleep(0))

                await abort_around(topic, "id", diverge)
                await topic.produce(records_of(2))
                await topic.until_cold()
                await without_old_leader.enter_async_context(suite.stopped("kafka-2"))
            await topic.until_led_by(3)
            # The same producer's next abort ends the transaction in the new lineage.
            await abort_around(topic, "id", lambda: asyncio.sleep(0))
            await topic.produce(records_of(20))
            await topic.until_offsets(local_start=24)
            assert await committed_fetch(topic, 0) == [0]
            async with suite.stopped("kafka-3"):
                upgrade(suite, "kafka-3", NEWEST)
            await topic.until_led_by(3)
            assert await committed_fetch(topic, 0) == [0]
