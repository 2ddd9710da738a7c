"""Incremental fetch sessions (KIP-227) on Apache Kafka and on the broker node."""

import pytest
from aquifer_broker.protocol.versions import ApiKey
from fixtures.broker.logs import client_batch
from fixtures.clients.fetch_session import LONG_POLL, SessionConsumer
from fixtures.clients.long_polls import answered
from fixtures.kafka_wire import KafkaWire

pytestmark = pytest.mark.xdist_group("differential")


async def transcript(probe):
    topic, seen = await probe.topic(partitions=3), []
    async with KafkaWire(probe.port) as wire:
        consumer = SessionConsumer(wire, topic)

        async def fetch(*offsets, **fields):
            found = await answered(consumer.fetch(*offsets, **fields))
            in_order = found if isinstance(found, str) else list(found.items())
            seen.append((offsets, fields.keys(), in_order, bool(consumer.response.session_id)))

        await fetch({2: 0, 0: 0, 1: 0})
        await fetch()
        for partition in (0, 0, 1, 2):
            await probe.produce(None, topic, client_batch(), partition=partition)
        for _ in range(4):
            await fetch(max_bytes=1)
        await fetch({0: 2, 1: 1, 2: 1})
        await fetch({1: 9, 7: 0})
        await fetch()
        await fetch({1: 1}, forget=[7, 8])
        deletion = [{"name": topic, "partitions": [{"partition_index": 0, "offset": 1}]}]
        await probe.ask(None, ApiKey.DELETE_RECORDS, 2, topics=deletion)
        await fetch()
        await fetch(session_epoch=consumer.epoch - 1)
        await fetch(session_id=consumer.id ^ 1)
        await fetch(version=13)
        await fetch(forget=[2])
        await fetch({2: 1})
        before = {"session_id": consumer.id, "session_epoch": consumer.epoch}
        consumer.epoch = 0
        await fetch({0: 2})
        await fetch(**before)
        await fetch(forget=[0], **LONG_POLL)
        await fetch({0: 2})
        before = {"session_id": consumer.id, "session_epoch": consumer.epoch}
        await fetch(session_epoch=-1, **LONG_POLL)
        await fetch(**before)
    return seen


async def test_a_session_from_its_first_fetch_to_its_end(probes):
    kafka, node = [await transcript(each) for each in probes]
    assert node == kafka
