"""The consumer protocol of KIP-848."""

from contextlib import ExitStack, closing

import pytest
from aquifer_broker.protocol.versions import ApiKey
from confluent_kafka import Consumer, TopicPartition
from fixtures.broker_node import bootstrap
from fixtures.group_requests import heartbeat
from fixtures.kafka_clients import consume, create_topic, in_thread, produce
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually, eventually_sync
from kio.schema.errors import ErrorCode


async def test_offsets_are_shared_with_classic_groups_and_expire_with_the_group(broker):
    address = bootstrap(broker)

    def run():
        create_topic(address, "t")
        for offset, protocol in enumerate(["classic", "consumer", "classic", "consumer"]):
            produce(address, "t", [b"v"])
            assert (
                consume(address, "t", 1, group="g", group_protocol=protocol)[0].offset() == offset
            )

    await in_thread(run)
    await eventually(lambda: broker.groups.loaded("g").state == "Empty")
    await broker.groups.expire_groups(3_600_000)
    assert broker.groups.retains_offsets("g")
    await broker.groups.expire_groups(-1)
    assert not broker.groups.retains_offsets("g")


@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
async def test_classic_and_new_members_share_a_group(start_broker, strategy):
    address = bootstrap(await start_broker(group_consumer_heartbeat_interval_ms="100"))
    classic = {"partition.assignment.strategy": strategy, "heartbeat.interval.ms": 100}
    new = {"group.protocol": "consumer"}
    members = []

    def balanced():
        for member in members:
            member.poll(0.02)
        owned = [[each.partition for each in member.assignment()] for member in members]
        assert {*map(len, owned)} == {6 // len(members)}, owned
        return len(set().union(*owned)) == 6

    def run():
        create_topic(address, "topic", 6)
        with ExitStack() as stack:
            for settings, topic in ((classic, "topic"), (new, "^to.*"), (classic, "topic")):
                member = Consumer({"bootstrap.servers": address, "group.id": "g", **settings})
                members.append(stack.enter_context(closing(member)))
                member.subscribe([topic])
                eventually_sync(balanced)
            members.pop(1).close()
            eventually_sync(balanced)
            offsets = [TopicPartition("topic", members[0].assignment()[0].partition, 0)]
            assert eventually_sync(lambda: members[0].commit(offsets=offsets, asynchronous=False))

    await in_thread(run)


async def test_member_keeps_epoch_and_partitions_when_the_coordinator_changes(node_cluster):
    await node_cluster.create(1, 2, 3)

    async def beat(epoch):
        node = node_cluster.nodes[node_cluster.any.groups.coordinator("g").broker_id]
        async with KafkaWire(node.port("PLAINTEXT")) as wire:
            response = await wire.ask(
                ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, heartbeat("g", "m", "t", epoch)
            )
        assert response.error_code is ErrorCode.none
        return response

    joined = await beat(0)
    assert joined.assignment.topic_partitions[0].partitions == (0,)
    await node_cluster.stop(node_cluster.any.groups.coordinator("g").broker_id)
    assert await eventually(lambda: beat(joined.member_epoch)) == joined
