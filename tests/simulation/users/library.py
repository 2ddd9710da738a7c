"""What `aquifer produce` and `aquifer consume` use in place of librdkafka."""

import asyncio
from functools import partial

from aquifer_admin.kafka.library import Library
from confluent_kafka import KafkaError, Message

from simulation.users.client import Client, RefusedError
from simulation.users.producer import Producer


def library_of(cluster):
    return Library(partial(_Producer, cluster), partial(_Consumer, cluster))


class _Producer:
    def __init__(self, cluster, _properties):
        self._client, self._queue, self._reports = Client(cluster), asyncio.Queue(), []
        self._sending = asyncio.create_task(self._send(Producer(self._client)))

    def produce(self, topic, value, key, *, partition, headers, on_delivery):
        self._queue.put_nowait((topic, max(0, partition), (key, value, headers or ()), on_delivery))

    def poll(self, _timeout):
        while self._reports:
            self._reports.pop(0)()

    def purge(self, **_):
        """Does nothing, because each record is sent at once."""

    async def _send(self, producer):
        while True:
            name, number, row, report = await self._queue.get()
            try:
                offset = await producer.send(await self._client.topic(name), number, [row])
                message = Message(partition=number, offset=offset, key=row[0], value=row[1])
                self._reports.append(partial(report, None, message))
            except RefusedError as error:
                self._reports.append(partial(report, KafkaError(error.code), None))


class _Consumer:
    def __init__(self, cluster, _properties):
        self._client, self._messages, self._reading = Client(cluster), [], []

    def incremental_assign(self, partitions):
        self._reading += (asyncio.create_task(self._read(each)) for each in partitions)

    def consume(self, max_records, _timeout):
        taken, self._messages = self._messages[:max_records], self._messages[max_records:]
        return taken

    def position(self, partitions):
        return partitions

    def close(self, *_):
        """Does nothing, because each partition is read once."""

    pause = incremental_unassign = close

    async def _read(self, place):
        message = partial(Message, topic=place.topic, partition=place.partition)
        topic = await self._client.topic(place.topic)
        fetched = await self._client.read(topic, place.partition, place.offset)
        for each in fetched.records:
            self._messages.append(message(offset=each.offset, key=each.key, value=each.value))
        end = KafkaError(KafkaError._PARTITION_EOF)
        self._messages.append(message(offset=fetched.end, error=end))
