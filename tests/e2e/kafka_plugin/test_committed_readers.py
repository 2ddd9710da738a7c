"""A `read_committed` consumer of a long history loads few indexes, and sees no aborted record, on every release (KAFKA-16780)."""

import asyncio
from dataclasses import replace

import pytest
from aquifer_standalone.kafka.installation import NEWEST, VERSIONS
from confluent_kafka import Producer
from fixtures.apache_kafka.cluster import SETTLE_S, KafkaTopic, tiered_configs
from fixtures.apache_kafka.own_suite import own_suite, release
from fixtures.apache_kafka.reads import remote_reads
from fixtures.apache_kafka.replicas import lead, reassign
from fixtures.clients.kafka_traffic import Record, consume
from fixtures.polling import eventually
from history.apache.releases import released_plugin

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
        return sum(not each.txn_index_empty for each in await topic.segments()) == 1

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


@pytest.mark.parametrize("version", [VERSIONS[-1], NEWEST])
async def test_segments_of_an_earlier_jar_are_recorded_after_an_upgrade(
    version, kafka_plugin, tmp_path
):
    earlier = await released_plugin("32c3a132")
    with own_suite(tmp_path, VERSIONS[-1], earlier) as suite:
        topic = KafkaTopic(suite, "history", 1)
        await topic.create_on(tiered_configs(), [(1,)])
        committed = await write_history(topic)
        assert not any(each.txn_index_empty for each in await topic.segments())

        child = suite.stack.supervisor.child("kafka-1")
        async with suite.stopped("kafka-1"):
            next(tmp_path.rglob(kafka_plugin.name)).write_bytes(kafka_plugin.read_bytes())
            jvm = suite.cluster.settings.jvm
            argv = release(version).argv("kafka.Kafka", child.spec.argv[-1], jvm=jvm)
            child.spec = replace(child.spec, argv=argv)
        await topic.until_led_by(1)
        await assert_is_read_cheaply(topic, committed)
