"""The topic of failed deletions on a broker (SR-35)."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest
from aiokafka import AIOKafkaConsumer
from aiokafka.admin import AIOKafkaAdminClient
from aquifer_broker.app import BrokerNode
from aquifer_core.errors import UnavailableError
from aquifer_manager.adapters import failure_topic
from aquifer_manager.adapters.failure_topic import KafkaFailureTopic
from fixtures.broker.cluster_steps import create
from fixtures.broker.node import bootstrap
from fixtures.broker.replicated_brokers import ReplicatedBrokers
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.polling import eventually

TOPIC = "__remote_segments_to_be_deleted"


async def test_records_and_tombstones_arrive_in_a_topic_made_when_missing(
    broker: BrokerNode,
) -> None:
    for _ in range(2):
        async with KafkaFailureTopic(bootstrap(broker), TOPIC) as topic:
            await topic.publish("segment", b"{}")
            await topic.publish("segment", None)
    consumer = AIOKafkaConsumer(
        TOPIC, bootstrap_servers=bootstrap(broker), auto_offset_reset="earliest"
    )
    await consumer.start()
    try:
        async with asyncio.timeout(60):
            read = [await consumer.getone() for _ in range(4)]
    finally:
        await consumer.stop()
    assert [(record.key, record.value) for record in read] == [
        (b"segment", b"{}"),
        (b"segment", None),
    ] * 2


async def test_a_refusal_to_create_the_topic_is_reported_with_its_cause(broker, cluster_metadata):
    await create(cluster_metadata, (1,), name="failed_deletions")
    async with KafkaFailureTopic(bootstrap(broker), "failed.deletions") as topic:
        with pytest.raises(UnavailableError, match=r"do not create it.*failed_deletions"):
            await topic.publish("segment", b"{}")


async def test_without_brokers_publishing_fails_and_leaves_nothing_open() -> None:
    async with KafkaFailureTopic(CLOSED_ADDRESS, TOPIC) as topic:
        with pytest.raises(UnavailableError, match=f"{TOPIC} at {CLOSED_ADDRESS}"):
            await topic.publish("segment", None)


async def test_a_broker_that_stops_later_is_an_outage_too(start_broker, monkeypatch):
    monkeypatch.setattr(failure_topic, "_TIMEOUT_MS", 2000)
    node = await start_broker(stop=True)
    async with AsyncExitStack() as stack:
        async with node:
            topic = await stack.enter_async_context(KafkaFailureTopic(bootstrap(node), TOPIC))
            await eventually(lambda: published(topic))
        with pytest.raises(UnavailableError):
            await topic.publish("segment", None)


async def published(topic):
    with suppress(UnavailableError):
        await topic.publish("segment", b"{}")
        return True


@pytest.mark.parametrize("ids", [[1, 2], [1, 2, 3]], ids=["two", "three"])
async def test_the_topic_has_a_replica_on_each_of_a_few_brokers(tmp_path, cluster_metadata, ids):
    async with ReplicatedBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.start(*ids)
        servers = bootstrap(brokers.nodes[ids[-1]])
        async with KafkaFailureTopic(servers, TOPIC) as topic:
            await topic.publish("segment", b"{}")
        admin = AIOKafkaAdminClient(bootstrap_servers=servers)
        brokers.push_async_callback(admin.close)
        await admin.start()
        (described,) = await admin.describe_topics([TOPIC])
        assert sorted(described["partitions"][0]["replicas"]) == ids
