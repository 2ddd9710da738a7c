"""Runs the clients of aiokafka, each on an event loop of its own."""

import asyncio

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.errors import KafkaError
from lines import serve


async def produce(client):
    async def send(partition, value):
        try:
            await producer.send_and_wait(client.topic, value.encode(), partition=partition)
        except KafkaError as error:
            client.sent(value, error)
        else:
            client.sent(value)

    producer = AIOKafkaProducer(bootstrap_servers=client.bootstrap, client_id=client.id)
    async with producer, asyncio.TaskGroup() as sending:
        while True:
            sending.create_task(send(*await asyncio.to_thread(client.records.get)))


async def process(client):
    async def call(method, *arguments):
        client.calling(method.__name__)
        await method(*arguments)

    producer = None
    while transaction := await asyncio.to_thread(client.commands.get):
        with client.answering():
            if producer is None:
                own = {"client_id": client.id, "transactional_id": client.name}
                producer = AIOKafkaProducer(bootstrap_servers=client.bootstrap, **own)
                await call(producer.start)
            await call(producer.begin_transaction)
            client.calling("send")
            sent = [
                await producer.send(client.topic, value.encode(), partition=n)
                for n, value in transaction.records
            ]
            await asyncio.gather(*sent)
            offsets = {TopicPartition(client.topic, n): offset for n, offset in transaction.offsets}
            await call(producer.send_offsets_to_transaction, offsets, client.name)
            should_commit = transaction.should_commit
            await call(producer.commit_transaction if should_commit else producer.abort_transaction)


async def administer(client):
    admin = AIOKafkaAdminClient(bootstrap_servers=client.bootstrap, client_id=client.id)
    while group := await asyncio.to_thread(client.commands.get):
        with client.answering() as offsets:
            # It does nothing once it has succeeded.
            await admin.start()
            client.calling("describe_cluster")
            await admin.describe_cluster()
            client.calling("list_consumer_group_offsets")
            for key, each in (await admin.list_consumer_group_offsets(group)).items():
                offsets[key.partition] = each.offset


async def consume(client):
    async with AIOKafkaConsumer(
        client.topic,
        bootstrap_servers=client.bootstrap,
        client_id=client.id,
        group_id=client.name,
        auto_offset_reset="earliest",
        # Release 0.12 has no such argument.
        **({"client_rack": client.rack} if client.rack else {}),
    ) as consumer:
        while True:
            try:
                client.read((await consumer.getone()).value)
            except KafkaError as error:
                client.saw(error)


if __name__ == "__main__":
    serve(
        producer=lambda client: asyncio.run(produce(client)),
        consumer=lambda client: asyncio.run(consume(client)),
        processor=lambda client: asyncio.run(process(client)),
        admin=lambda client: asyncio.run(administer(client)),
    )
