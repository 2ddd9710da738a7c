"""`aquifer status` names the queue, quota or cache that holds up Apache Kafka's reads or copies."""

import asyncio
import contextlib

import pytest
from aquifer_standalone.kafka.installation import NEWEST, VERSIONS
from fixtures.apache_kafka.cluster import SETTLE_S, KafkaTopic, tiered_configs
from fixtures.apache_kafka.operator import Operator
from fixtures.apache_kafka.own_suite import own_suite
from fixtures.apache_kafka.replicas import broker_configs
from fixtures.clients.kafka_traffic import records_of
from fixtures.polling import eventually

pytestmark = [pytest.mark.wide, pytest.mark.timeout(900)]

COPY_QUOTA = "remote.log.manager.copy.max.bytes.per.second"


async def reached(operator):
    findings = (await operator.run("status", "--json")).document["findings"]
    return {row["remedy"].split("`")[1] for row in findings if row["code"] == "kafka_limit"}


async def until_reached(operator, key, load):
    async def is_named():
        await load()
        return key in await reached(operator)

    await eventually(is_named, timeout_s=SETTLE_S, interval_s=0.1)


async def until_why(operator, topic, reason):
    await operator.until(lambda why: reason in str(why), "why", topic.name)


@pytest.mark.parametrize("version", VERSIONS)
async def test_each_limit_is_named_once_it_is_reached(version, kafka_plugin, tmp_path):
    small = {"remote_log_reader_threads": "1", "remote_log_reader_max_pending_tasks": "8"}
    with own_suite(tmp_path, version, kafka_plugin, **small) as suite:
        operator, topic = Operator(suite), KafkaTopic(suite, "limited", 1)
        await topic.create_on(tiered_configs(), [(1,)])
        await topic.produce(records_of(21))
        await topic.until_cold()

        async def read_in_turn():
            for offset in range(20):
                await topic.fetch(offset)

        async def read_at_once():
            await asyncio.gather(*(topic.fetch(offset % 20) for offset in range(60)))

        async with broker_configs(topic, 1, {"remote.fetch.max.wait.ms": "60000"}):
            for _ in range(3):
                await read_in_turn()
            await topic.produce(records_of(1))
            await operator.until(
                lambda found: found["partitions"][0]["log_end_offset"] == 22, "partitions", "list"
            )
            assert await reached(operator) == set()
            await until_reached(operator, "remote.log.reader.max.pending.tasks", read_at_once)

        for key, value in (
            ("remote.log.index.file.cache.total.size.bytes", "1"),
            ("remote.fetch.max.wait.ms", "1"),
            ("remote.log.manager.fetch.max.bytes.per.second", "1"),
        ):
            assert key not in await reached(operator)
            async with broker_configs(topic, 1, {key: value}):
                await until_reached(
                    operator,
                    key,
                    read_in_turn if "fetch.max.b" not in key else lambda: topic.fetch(0),
                )

        async with broker_configs(topic, 1, {COPY_QUOTA: "1"}):
            await topic.produce(records_of(3))
            await until_why(operator, topic, "WAITING_FOR_COPY_QUOTA")
            assert COPY_QUOTA in await reached(operator)
        await topic.until_cold()


async def test_a_backfill_that_fills_the_copiers_is_named(kafka_plugin, tmp_path):
    with own_suite(
        tmp_path, NEWEST, kafka_plugin, remote_log_manager_copier_thread_pool_size="1"
    ) as suite:
        operator = Operator(suite)
        long, short = topics = [KafkaTopic(suite, name, 1) for name in ("long", "short")]
        for topic in topics:
            await topic.create_on({**tiered_configs(), "remote.storage.enable": "false"}, [(1,)])
        await long.produce(records_of(150, value_bytes=10))
        await short.produce(records_of(2))

        async def slow_down_storage():
            while True:
                with suite.paused("storage"):
                    await asyncio.sleep(1)
                await asyncio.sleep(0.02)

        slowing = asyncio.create_task(slow_down_storage())
        try:
            await long.alter(remote_storage_enable="true")
            await eventually(long.segments, timeout_s=SETTLE_S)
            await short.alter(remote_storage_enable="true")
            await until_why(operator, short, "WAITING_FOR_COPY_SLOT")
        finally:
            slowing.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await slowing
        assert await reached(operator) == {"remote.log.manager.copier.thread.pool.size"}
        await short.until_cold()
