"""The consumer protocol of KIP-848."""

from contextlib import ExitStack, closing

import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_standalone.kafka.tools import KafkaTools
from confluent_kafka import Consumer, Producer, TopicPartition
from fixtures.broker.group_requests import heartbeat, set_configs
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import consume, create_topic, in_thread, produce
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually, eventually_sync
from kio.schema.errors import ErrorCode


async def test_offsets_are_shared_with_classic_groups(broker):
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
        node = node_cluster.nodes[node_cluster.any.services.placement.coordinator("g").broker_id]
        async with KafkaWire(node.port("PLAINTEXT")) as wire:
            response = await wire.ask(
                ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, heartbeat("g", "m", "t", epoch)
            )
        assert response.error_code is ErrorCode.none
        return response

    joined = await beat(0)
    assert joined.assignment.topic_partitions[0].partitions == (0,)
    await node_cluster.stop(node_cluster.any.services.placement.coordinator("g").broker_id)
    assert await eventually(lambda: beat(joined.member_epoch)) == joined


async def test_a_member_commits_offsets_in_a_transaction(broker):
    client = {"bootstrap.servers": bootstrap(broker), "log_level": 0}

    def run():
        create_topic(bootstrap(broker), "t")
        producer = Producer(client | {"transactional.id": "x"})
        producer.init_transactions(60)
        with closing(Consumer(client | {"group.id": "g", "group.protocol": "consumer"})) as member:
            member.subscribe(["t"])
            eventually_sync(lambda: member.poll(0.02) or member.assignment())
            for offset, end in enumerate((producer.commit_transaction, producer.abort_transaction)):
                producer.begin_transaction()
                producer.send_offsets_to_transaction(
                    [TopicPartition("t", 0, offset)], member.consumer_group_metadata(), 60
                )
                end(60)
            return member.committed([TopicPartition("t", 0)], 60)[0].offset

    assert await in_thread(run) == 0


@pytest.mark.wide
@pytest.mark.timeout(300)
async def test_java_consumer_and_kafka_configs(kafka_installation, broker):
    address = bootstrap(broker)
    tools = KafkaTools(kafka_installation, address)
    await in_thread(create_topic, address, "t")
    await in_thread(produce, address, "t", [b"a", b"b", b"c"])
    arguments = "--include t.* --group g --from-beginning --max-messages 2 --command-property group.protocol=consumer"
    output = await tools.run("org.apache.kafka.tools.consumer.ConsoleConsumer", *arguments.split())
    assert output.split() == [b"a", b"b"]
    assert broker.groups.loaded("g").kind == "consumer"
    [committed] = await broker.groups.offsets.fetch_offsets("g", None)
    assert committed.offset == 2

    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        request = set_configs("no members/yet", consumer_session_timeout_ms="50000")
        await wire.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request)
    output = await tools.run(
        "org.apache.kafka.tools.ConfigCommand", "--describe", "--entity-type", "groups"
    )
    assert b"no members/yet are:\n  consumer.session.timeout.ms=50000" in output
