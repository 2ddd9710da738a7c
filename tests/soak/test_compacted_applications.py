"""Kafka Connect, MirrorMaker 2 and Kafka Streams on stateless brokers alone, with their default
topic settings.

Each is killed once its state is compacted. Then every broker is replaced, and a new process must
continue from that state.
"""

import asyncio
import json
import urllib.request
from contextlib import closing

import pytest
from aquifer_standalone.ports import hold_port
from aquifer_standalone.stack import STATELESS, Stack
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from fixtures.apache_kafka.counting_stream import counting_stream
from fixtures.apache_kafka.mirror_maker import CONNECT, connect_properties
from fixtures.clients.kafka_clients import create_topic, produce
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.suite import quick_settings
from history.coordinated import CoordinatedWorkload

pytestmark = pytest.mark.timeout(1800)

WAIT_S = 300
VALUES = [b"%d" % each for each in range(200)]
BYTES = "org.apache.kafka.connect.converters.ByteArrayConverter"


@pytest.fixture
async def stack(tmp_path):
    broker = STATELESS | {"diskless.segment.ms": "3000", "auto.create.topics.enable": "false"}
    async with Stack(
        quick_settings(tmp_path / "stack", brokers=2, coordinators=1, broker=broker)
    ) as started:
        yield started


async def until_compacted(stack, *suffixes):
    """Until each topic whose name ends like this has a compacted segment."""
    aquifer = AdminCommand(
        **{name: stack.address(name) for name in ("storage", "metadata", "manager")}
    )

    async def are_compacted():
        names = [each["topic"] for each in (await aquifer.json("topics", "list"))["topics"]]
        for suffix in suffixes:
            [name] = [each for each in names if each.endswith(suffix)]
            segments = (await aquifer.json("segments", "list", name))["segments"]
            assert any(
                each["compacted"] and each["state"] == "COPY_SEGMENT_FINISHED" for each in segments
            ), name
        return True

    await eventually(are_compacted, WAIT_S, 3)


def read(bootstrap, topic, partitions=1):
    settings = {"group.id": "none", "enable.auto.commit": False, "enable.partition.eof": True}
    found, ends = [], 0
    with closing(Consumer({"bootstrap.servers": bootstrap, "log_level": 0} | settings)) as consumer:
        consumer.assign(
            [TopicPartition(topic, each, OFFSET_BEGINNING) for each in range(partitions)]
        )
        while ends < partitions and (each := consumer.poll(20)) is not None:
            if each.error():
                ends += 1
            else:
                found.append(each.value())
    return found


async def copies(stack, values, offsets_topic):
    """Writes `events`, and waits until the copy is exact and its last offset is stored."""
    await asyncio.to_thread(produce, stack.bootstrap, "events", values)
    expected = VALUES[: VALUES.index(values[-1]) + 1]

    def is_copied():
        assert read(stack.bootstrap, "old.events") == expected
        return b'{"offset":%d}' % (len(expected) - 1) in read(stack.bootstrap, offsets_topic, 25)

    await eventually(lambda: asyncio.to_thread(is_copied), WAIT_S, 2)


async def test_kafka_connect_keeps_its_connectors_and_offsets(stack, mirror_maker):
    with hold_port() as port:
        url = f"http://127.0.0.1:{port.number}"
    worker = {"key.converter": BYTES, "value.converter": BYTES, "offset.flush.interval.ms": 2000}
    connector = {
        "connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector",
        "source.cluster.alias": "old",
        "target.cluster.alias": "new",
        "topics": "events",
        **{f"{each}.cluster.bootstrap.servers": stack.bootstrap for each in ("source", "target")},
    }

    def configure():
        request = urllib.request.Request(
            f"{url}/connectors/copy/config",
            json.dumps(connector).encode(),
            {"Content-Type": "application/json"},
            method="PUT",
        )
        with urllib.request.urlopen(request, timeout=60):
            return True

    properties = connect_properties(stack.bootstrap, url, worker)
    await asyncio.to_thread(create_topic, stack.bootstrap, "events")
    async with mirror_maker(properties, CONNECT):
        await eventually(lambda: asyncio.to_thread(configure), WAIT_S, 2)
        for first in (0, 50):
            await copies(stack, VALUES[first : first + 50], "connect-offset")
        await until_compacted(stack, "connect-config", "connect-offset", "connect-status")
    await stack.replace_brokers(*stack.brokers, kill=True)
    async with mirror_maker(properties, CONNECT):
        await copies(stack, VALUES[100:], "connect-offset")


async def test_mirror_maker_continues_where_it_was(stack, mirror_maker):
    properties = f"""
        clusters=old,new
        old.bootstrap.servers={stack.bootstrap}
        new.bootstrap.servers={stack.bootstrap}
        old->new.enabled=true
        old->new.topics=events
        new->old.emit.heartbeats.enabled=false
        new.offset.flush.interval.ms=2000
    """
    await asyncio.to_thread(create_topic, stack.bootstrap, "events")
    async with mirror_maker(properties):
        for first in (0, 50):
            await copies(stack, VALUES[first : first + 50], "mm2-offsets.old.internal")
        await until_compacted(stack, "mm2-configs.old.internal", "mm2-offsets.old.internal")
    await stack.replace_brokers(*stack.brokers, kill=True)
    async with mirror_maker(properties):
        await copies(stack, VALUES[100:], "mm2-offsets.old.internal")


async def test_kafka_streams_restores_exact_counts_from_its_changelog(
    stack, streams_command, tmp_path
):
    topics = [CoordinatedWorkload(name) for name in ("input", "output")]
    for topic in topics:
        await asyncio.to_thread(topic.create, stack.bootstrap)
    producer = topics[0].producer(stack.bootstrap)
    async with counting_stream(streams_command, stack.bootstrap, producer, tmp_path) as first:
        await first.until_counted(10)
        await first.during(until_compacted(stack, "-changelog"))
        await first.during(stack.replace_brokers(*stack.brokers, kill=True))
        await first.until_counted(10)
    await stack.replace_brokers(*stack.brokers, kill=True)
    async with counting_stream(streams_command, stack.bootstrap, producer, tmp_path) as second:
        second.sent = first.sent
        await second.until_counted(10)
        await second.finish()
    second.assert_exact(await asyncio.to_thread(topics[1].read_all, stack.bootstrap))
