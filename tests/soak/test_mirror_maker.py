"""Follows docs/side/mirror-maker.md with the real MirrorMaker 2."""

import asyncio
import os
import shlex
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from aquifer_broker.config.keys.security_keys import AUTHORIZER
from aquifer_standalone.kafka.cluster import KafkaSettings
from aquifer_standalone.stack import StackSettings
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ConfigSource,
    NewTopic,
)
from fixtures.apache_kafka.mirror_maker import documented, sync_changes
from fixtures.clients.kafka_clients import consume, produce
from fixtures.polling import eventually
from fixtures.stack.suite import running_suite

TIERED = {"remote.storage.enable": "true"}
SOURCES = {
    "orders": {"retention.ms": "86400000"},
    "clicks": {},
    "archive": TIERED | {"remote.copy.lag.ms": "1000"},
    "users": {
        "cleanup.policy": "compact",
        "max.decompressed.message.bytes": "131072",
        "errors.deadletterqueue.group.enable": "true",
    },
}
QUICK = "refresh.groups.interval.seconds=3\nsync.topic.configs.interval.seconds=3\n"
ONE_REPLICA = "".join(
    f"{prefix}replication.factor=1\n"
    for prefix in (
        *("", "checkpoints.topic.", "offset-syncs.topic.", "heartbeats.topic."),
        *("config.storage.", "offset.storage.", "status.storage."),
    )
)
WAIT_S = 240


class Cluster:
    """Blocking clients of one cluster."""

    def __init__(self, bootstrap):
        self.bootstrap = bootstrap
        self.client = {"bootstrap.servers": bootstrap, "log_level": 0}
        self.admin = AdminClient(self.client)

    def create(self, topic, configs, replicas=1):
        self.admin.create_topics([NewTopic(topic, 2, replicas, config=configs)])[topic].result(60)

    def entries(self, topic):
        [described] = self.admin.describe_configs([ConfigResource("topic", topic)]).values()
        return [(each.name, each.value, each.source) for each in described.result(60).values()]

    def own_configs(self, topic):
        own = ConfigSource.DYNAMIC_TOPIC_CONFIG.value
        return {name: value for name, value, source in self.entries(topic) if source == own}

    def alter(self, topic, changes):
        entries = [
            ConfigEntry(
                each["name"],
                each["value"],
                incremental_operation=AlterConfigOpType(each["config_operation"]),
            )
            for each in changes
        ]
        resource = ConfigResource("topic", topic, incremental_configs=entries)
        self.admin.incremental_alter_configs([resource])[resource].result(60)

    def write(self, topics):
        """Three transactions, of which the second is aborted."""
        producer = Producer(self.client | {"transactional.id": "writer"})
        producer.init_transactions(120)
        for run, end in enumerate(("commit", "abort", "commit")):
            producer.begin_transaction()
            for topic in topics:
                for number in range(20):
                    key = f"{run} {number}"
                    producer.produce(topic, end, key, number % 2, headers={"h": key})
            producer.flush(120)
            getattr(producer, f"{end}_transaction")(120)

    def records(self, topic):
        found, ends = [], 0
        settings = {"group.id": "none", "enable.auto.commit": False, "enable.partition.eof": True}
        if topic not in self.admin.list_topics(timeout=60).topics:
            return found
        with closing(Consumer(self.client | settings)) as consumer:
            consumer.assign([TopicPartition(topic, each, OFFSET_BEGINNING) for each in range(2)])
            while ends < 2 and (each := consumer.poll(30)) is not None:
                if each.error():
                    ends += 1
                else:
                    fields = (each.key(), each.value(), each.headers(), each.timestamp())
                    found.append((each.partition(), *fields))
        return sorted(found, key=lambda record: record[0])

    def committed(self, group):
        asked = [ConsumerGroupTopicPartitions(group)]
        found = self.admin.list_consumer_group_offsets(asked)[group].result(60).topic_partitions
        return [each.offset for each in found]

    def acls(self):
        anything = AclBindingFilter("topic", None, "any", None, None, "any", "any")
        found = self.admin.describe_acls(anything).result(60)
        return {(each.principal, each.operation.name) for each in found}


def properties(source, target):
    text = documented("properties").replace("kafka:9092", source.bootstrap)
    return text.replace("aquifer:9092", target.bootstrap) + QUICK


async def until_equal(read, expected):
    async def check():
        assert await asyncio.to_thread(read) == expected
        return True

    await eventually(check, timeout_s=WAIT_S, interval_s=2)


def prepare(suite, kafka):
    for topic, configs in SOURCES.items():
        kafka.create(topic, configs)
    grants = [
        AclBinding("topic", "orders", "literal", f"User:{operation}", "*", operation, "allow")
        for operation in ("read", "write", "all")
    ]
    for created in kafka.admin.create_acls(grants).values():
        created.result(60)
    kafka.write(SOURCES)
    consume(kafka.bootstrap, "orders", 40, group="billing")
    environment = os.environ | {"AQUIFER_ADMIN_METADATA": suite.stack.address("metadata")}
    for line in documented("sh").splitlines():
        program, *arguments = shlex.split(line)
        command = [Path(sys.executable).with_name(program), *arguments]
        subprocess.run(command, env=environment, check=True, timeout=120)


def check_unfiltered_sync_of_a_tiered_target(kafka, nodes):
    """Both refuse MirrorMaker 2's default sync from a source that is not tiered."""
    for defaults_from in ("target", "source"):
        changes = sync_changes(kafka.entries("clicks"), defaults_from=defaults_from)
        for cluster, topic in ((kafka, "archive"), (nodes, "orders")):
            with pytest.raises(KafkaException, match=r"remote\.storage\.enable") as caught:
                cluster.alter(topic, changes)
            assert caught.value.args[0].code() == KafkaError.INVALID_CONFIG


@pytest.mark.timeout(1200)
async def test_moving_to_broker_nodes_and_back(
    kafka_installation, kafka_plugin, mirror_maker, tmp_path
):
    shared = {
        "authorizer.class.name": AUTHORIZER,
        "super.users": "User:ANONYMOUS",
        "auto.create.topics.enable": "false",
        "group.initial.rebalance.delay.ms": "0",
    }
    settings = StackSettings(
        data_dir=tmp_path / "stack",
        store_fsync=False,
        brokers=3,
        fsync=False,
        broker=shared,
        kafka=KafkaSettings(
            installation=kafka_installation,
            plugin=kafka_plugin,
            properties=shared,
            jvm=("-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"),
        ),
    )
    with running_suite(settings) as suite:
        kafka, nodes = Cluster(suite.stack.kafka.bootstrap), Cluster(suite.bootstrap)
        await asyncio.to_thread(prepare, suite, kafka)
        await asyncio.to_thread(check_unfiltered_sync_of_a_tiered_target, kafka, nodes)

        async with mirror_maker(properties(kafka, nodes)):
            for topic in SOURCES:
                records = await asyncio.to_thread(kafka.records, topic)
                assert len(records) == 40
                await until_equal(lambda topic=topic: nodes.records(topic), records)
            kafka.alter("clicks", [{"name": "segment.ms", "value": "60000", "config_operation": 0}])
            await until_equal(
                lambda: {topic: nodes.own_configs(topic) for topic in SOURCES},
                {
                    "orders": SOURCES["orders"] | TIERED | {"local.retention.ms": "3600000"},
                    "clicks": {
                        "diskless.enable": "true",
                        "diskless.mode": "leader",
                        "segment.ms": "60000",
                    },
                    "archive": {},
                    "users": SOURCES["users"],
                },
            )
            await until_equal(nodes.acls, {("User:read", "READ"), ("User:all", "READ")})
            assert min(kafka.committed("billing")) > 30
            await until_equal(lambda: nodes.committed("billing"), [20, 20])

        await asyncio.to_thread(produce, nodes.bootstrap, "orders", [b"after the cutover"])
        [first] = await asyncio.to_thread(consume, nodes.bootstrap, "orders", 1, group="billing")
        assert first.value() == b"after the cutover"

        for deleted in kafka.admin.delete_topics(["clicks"]).values():
            deleted.result(60)
        back = properties(nodes, kafka) + ONE_REPLICA + "old->new.topics=clicks\n"
        async with mirror_maker(back):
            records = await asyncio.to_thread(nodes.records, "clicks")
            await until_equal(lambda: kafka.records("clicks"), records)
            assert kafka.own_configs("clicks") == {"segment.ms": "60000"}
