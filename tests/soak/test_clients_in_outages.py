"""Stock clients that start while a dependency is down finish once it is back."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from aquifer_broker.protocol.versions import ApiKey
from confluent_kafka import Producer, ShareConsumer
from fixtures.apache_kafka.java_clients import JavaClients
from fixtures.broker.group_requests import set_configs
from fixtures.clients.kafka_clients import consume, create_topic, in_thread, kafka, produce
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually, eventually_sync
from fixtures.stack.suite import quick_settings, running_suite

OUTAGE_S = 40
"""Longer than the brokers' deadlines, and shorter than the clients' default timeouts."""
RECORDS = [b"first", b"second"]


def librdkafka_consumer(address, group, **settings):
    return [each.value() for each in consume(address, "in", 1, group=group, **settings)]


def kafka_python_consumer(address, group):
    with closing(kafka.KafkaConsumer("in", bootstrap_servers=address, group_id=group)) as consumer:
        # If it joins without the topic's metadata it must join again, and it can lose that
        # assignment between two polls.
        assert consumer.partitions_for_topic("in")
        [records] = eventually_sync(lambda: consumer.poll(200), timeout_s=120).values()
        return [each.value for each in records]


def share_consumer(address):
    with ShareConsumer({"bootstrap.servers": address, "group.id": "share"}) as consumer:
        consumer.subscribe(["in"])
        messages = eventually_sync(lambda: consumer.poll(0.2), timeout_s=120)
        return [each.value() for each in messages]


def librdkafka_transaction(address, topic):
    producer = Producer({"bootstrap.servers": address, "transactional.id": topic})
    producer.init_transactions(120)
    producer.begin_transaction()
    producer.produce(topic, b"v")
    producer.commit_transaction(120)


async def java_consumer(java, group, **settings):
    consumer = await java.consumer("in", "read_committed", group_id=group, **settings)
    await consumer.subscribe()
    return await eventually(consumer.poll, timeout_s=120)


async def java_transaction(java, topic):
    producer = await java.producer(f"java-{topic}")
    await producer.init()
    await producer.begin()
    await producer.send(topic, "v")
    await producer.commit()


async def prepare(address):
    """Groups that have consumed the first of two records."""
    await in_thread(create_topic, address, "in", 1, 2)
    await in_thread(create_topic, address, "classic", 1, 2)
    await in_thread(
        lambda: create_topic(
            address, "diskless", 1, 2, diskless_enable="true", diskless_mode="leader"
        )
    )
    await in_thread(produce, address, "in", RECORDS)
    for group in ("classic", "consumer", "python", "java-classic", "java-consumer"):
        await in_thread(librdkafka_consumer, address, group)
    async with KafkaWire(int(address.rpartition(":")[2])) as wire:
        request = set_configs("share", share_auto_offset_reset="earliest")
        await wire.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request)


@pytest.mark.parametrize("paused", [False, True], ids=["down", "paused"])
@pytest.mark.parametrize("process", ["metadata", "postgres", "storage"])
async def test_clients_finish_after_the_outage(tmp_path, java_process, process, paused):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(16))

    async def outage():
        if paused:
            with suite.paused(process):
                started.set()
                await asyncio.sleep(OUTAGE_S)
        else:
            async with suite.down(process):
                started.set()
                await asyncio.sleep(OUTAGE_S)

    with running_suite(quick_settings(tmp_path, brokers=2)) as suite:
        address, started, run = suite.bootstrap, asyncio.Event(), asyncio.to_thread
        java = JavaClients(java_process, address)
        await prepare(address)
        fault = asyncio.create_task(outage())
        await started.wait()
        clients = {
            "classic": run(librdkafka_consumer, address, "classic"),
            "consumer": run(librdkafka_consumer, address, "consumer", group_protocol="consumer"),
            "python": run(kafka_python_consumer, address, "python"),
            "share": run(share_consumer, address),
            "java classic": java_consumer(java, "java-classic"),
            "java consumer": java_consumer(java, "java-consumer", group_protocol="consumer"),
        }
        for topic in ("classic", "diskless"):
            clients[f"idempotent {topic}"] = run(
                produce, address, topic, [b"v"], enable_idempotence=True
            )
            clients[f"transaction {topic}"] = run(librdkafka_transaction, address, topic)
            clients[f"java transaction {topic}"] = java_transaction(java, topic)
        results = await asyncio.gather(*clients.values(), return_exceptions=True)
        await fault
        await java.close_all()
        found = dict(zip(clients, results, strict=True))
        assert not {name: each for name, each in found.items() if isinstance(each, BaseException)}
        assert found["classic"] == found["consumer"] == found["python"] == RECORDS[1:]
        assert found["java classic"] == found["java consumer"] == [(1, "second")]
        assert found["share"] == RECORDS
        for topic in ("classic", "diskless"):
            await in_thread(lambda topic=topic: consume(address, topic, 3, group=f"check-{topic}"))
