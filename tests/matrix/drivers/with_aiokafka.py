"""Runs the producers and consumers of aiokafka, each on an event loop of its own."""

import asyncio

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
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
    )
