"""A consumer of Kafka's topics, and of the restored ones at the read replica."""

import uuid
from typing import NamedTuple

from aquifer_core.formats.batches.record_batch import iter_batches, validate_crc
from aquifer_core.formats.batches.records import decode_records
from grpc.aio import AioRpcError

from simulation.model.ledger import Fetched
from simulation.users.client import Client


class Described(NamedTuple):
    """A topic of Kafka, in the shape of an entry of the Metadata response."""

    name: str
    topic_id: uuid.UUID
    partitions: list


class KafkaClient(Client):
    """Asks Kafka for the topics in `own_names`, and the cluster's broker for any other."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.own_names = set()

    async def topic(self, name):
        if name not in self.own_names:
            return await super().topic(name)
        topic = self.cluster.kafka.topics.get(name)
        return topic and Described(name, uuid.UUID(bytes=topic.id.raw), topic.partitions)

    async def read(self, topic, number):
        if topic.name not in self.own_names:
            return await super().read(topic, number)
        return await self._repeat(topic.name, lambda: self._read(topic.partitions[number]))

    async def _read(self, partition):
        """Reads a partition. As the manual advises, the consumer is moved past offsets that are lost."""
        records, offset = [], 0
        while (offset := max(offset, partition.start)) < partition.end:
            data, end = await self._segment_at(partition, offset)
            for batch in iter_batches(data or b""):
                validate_crc(batch)
                records += (each for each in decode_records(batch) if each.offset >= offset)
            offset = end
        return Fetched([e for e in records if e.offset >= partition.start], offset, offset)

    async def _segment_at(self, partition, offset):
        """Returns the batches of the segment with an offset, and the offset after it."""
        if not (broker := self.cluster.kafka.brokers.get(partition.leader)):
            raise ConnectionRefusedError("the partition has no leader")
        for local in partition.segments:
            if local.base <= offset < local.end:
                return local.data, local.end
        leader = broker.leaders.get(partition)
        if not (leader and leader.view.is_ready):
            raise ConnectionError("the segment metadata is still loading")
        if not (segment := leader.view.find(offset)):
            return None, offset + 1
        try:
            return await leader.read(segment), segment.end_offset + 1
        except AioRpcError as error:
            raise ConnectionError(error.details()) from None
