"""Kafka Streams with exactly_once_v2 on coordinated topics."""

import asyncio

import pytest
from aquifer_standalone.stack import STATELESS, Stack, StackSettings
from confluent_kafka.admin import AdminClient
from fixtures.apache_kafka.counting_stream import counting_stream
from fixtures.polling import eventually
from history.coordinated import CoordinatedWorkload


async def until_in_sync(bootstrap):
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})

    def in_sync():
        topics = admin.list_topics(timeout=10).topics.values()
        partitions = [each for topic in topics for each in topic.partitions.values()]
        return all(set(each.isrs) == set(each.replicas) for each in partitions)

    await eventually(lambda: asyncio.to_thread(in_sync), timeout_s=120, interval_s=0.5)


@pytest.mark.timeout(1800)
async def test_counts_are_exact_while_every_broker_is_replaced(streams_command, tmp_path):
    """DL-60, DL-66: the cluster is mixed, so the changelog is a classic topic, whose brokers lose
    their disks one at a time.
    """
    settings = StackSettings(
        data_dir=tmp_path / "cluster", store_fsync=False, coordinators=2, fsync=False
    )
    async with Stack(settings) as cluster:
        topics = [CoordinatedWorkload(name) for name in ("input", "output")]
        for topic in topics:
            await asyncio.to_thread(topic.create, cluster.bootstrap)
        producer = topics[0].producer(cluster.bootstrap)

        async def replace(broker_id):
            stateless = await cluster.add_broker(STATELESS)
            await cluster.replace_brokers(broker_id, kill=True)
            return stateless

        async with counting_stream(streams_command, cluster.bootstrap, producer, tmp_path) as run:
            await run.until_counted(1)
            for broker_id in cluster.brokers:
                stateless = await run.during(replace(broker_id))
                await run.until_counted(10)
                await run.during(cluster.remove_broker(stateless, kill=broker_id != 1))
                await run.until_counted(10)
                await run.during(until_in_sync(cluster.bootstrap))
            await cluster.supervisor.child(await cluster.active_coordinator()).kill()
            await run.until_counted(10)
            await run.finish()
        run.assert_exact(await asyncio.to_thread(topics[1].read_all, cluster.bootstrap))
