"""A coordinated topic on stateless brokers, with every service as a process."""

import asyncio

import pytest
from aquifer_standalone.stack import STATELESS, Stack
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.clients.kafka_traffic import assert_same, consume, produce, records_of
from fixtures.polling import eventually
from fixtures.stack.suite import quick_settings

PARTITIONS = range(3)
RECORDS = 50
DEADLINE_S = 120


async def in_each_partition(work):
    return await asyncio.gather(*(asyncio.to_thread(work, each) for each in PARTITIONS))


async def write(stack, seed):
    def work(partition):
        records = records_of(RECORDS, seed=seed + partition)
        return produce(stack.bootstrap, "t", records, partition=partition, enable_idempotence=True)

    return await in_each_partition(work)


async def listed_brokers(stack):
    admin = AdminClient({"bootstrap.servers": stack.bootstrap, "log_level": 0})
    brokers = (await asyncio.to_thread(admin.list_topics, timeout=30)).brokers.values()
    return sorted(f"{each.host}:{each.port}" for each in brokers)


@pytest.mark.timeout(600)
async def test_acknowledged_records_outlive_all_brokers_and_the_coordinator(tmp_path):
    """DL-66."""
    settings = quick_settings(tmp_path, brokers=2, coordinators=2, broker=STATELESS)
    async with Stack(settings) as stack:
        admin = AdminClient({"bootstrap.servers": stack.bootstrap, "log_level": 0})
        config = {"diskless.enable": "true", "diskless.mode": "coordinator"}
        new = NewTopic("t", len(PARTITIONS), 3, config=config)
        await asyncio.wrap_future(admin.create_topics([new])["t"])
        before = await write(stack, seed=0)
        owner = await eventually(stack.active_coordinator, DEADLINE_S)

        await asyncio.gather(
            stack.supervisor.child(owner).kill(),
            stack.replace_brokers(1, kill=True),
            stack.remove_broker(2, kill=True),
            stack.add_broker(),
        )
        assert stack.brokers == [1, 3]
        assert not stack.log_dir(2).exists()

        async def has_taken_over():
            assert await listed_brokers(stack) == sorted(stack.bootstrap.split(","))
            return await stack.active_coordinator() not in (owner, None)

        await eventually(has_taken_over, DEADLINE_S, 0.5)
        after = await write(stack, seed=10)
        read = await in_each_partition(
            lambda partition: consume(stack.bootstrap, "t", 2 * RECORDS, partition=partition)
        )
    for partition in PARTITIONS:
        acked = before[partition] + after[partition]
        assert [each.offset for each in acked] == list(range(2 * RECORDS))
        assert_same(read[partition], acked)
