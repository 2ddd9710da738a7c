"""Topics that are created by asking for their metadata."""

import asyncio
from collections.abc import Sequence

from aquifer_broker.app import BrokerNode
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.handlers.admin import topic_creation
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.topology import NewTopic, TopicResult
from fixtures.broker.cluster_steps import stored_topics
from fixtures.broker.logs import client_batch
from fixtures.broker.node import broker_properties
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode


class HangingCreation:
    """Makes a port create topics only while `go` is set."""

    def __init__(self, metadata) -> None:
        self._create_topics, metadata.create_topics = metadata.create_topics, self
        self.go = asyncio.Event()
        self.go.set()
        self.asked: list[list[str]] = []

    async def __call__(self, topics: Sequence[NewTopic], **options) -> list[TopicResult]:
        self.asked.append([each.name for each in topics])
        await self.go.wait()
        return await self._create_topics(topics, **options)


async def codes(wire: KafkaWire, *names: str) -> dict[str, ErrorCode]:
    topics = [{"topic_id": None, "name": name} for name in names]
    asked = {
        "topics": topics,
        "allow_auto_topic_creation": True,
        "include_topic_authorized_operations": False,
    }
    response = await wire.ask(ApiKey.METADATA, 12, asked)
    return {each.name: each.error_code for each in response.topics}


async def test_producing_does_not_wait_for_a_creation_that_hangs(tmp_path, cluster_metadata):
    """A connection's responses are ordered, so a hanging creation would block later ones."""
    creation = HangingCreation(cluster_metadata)
    properties = broker_properties(tmp_path, request_timeout_ms="600000")
    async with (
        BrokerNode(BrokerConfig.parse(properties), metadata=cluster_metadata) as node,
        KafkaWire(node.port("PLAINTEXT")) as wire,
    ):
        topic = await WireTopic.create(wire)
        creation.go.clear()
        creation.asked.clear()
        for _ in range(2):
            assert await codes(wire, "t", "new", "new") == {
                "t": ErrorCode.none,
                "new": ErrorCode.leader_not_available,
            }
            assert (await topic.produce(client_batch())).error_code is ErrorCode.none
        assert creation.asked == [["new"]]
        creation.go.set()

        async def is_there() -> bool:
            return (await codes(wire, "new"))["new"] is ErrorCode.none

        await eventually(is_there)


async def test_creations_that_hang_do_not_pile_up(tmp_path, cluster_metadata, monkeypatch):
    monkeypatch.setattr(topic_creation, "_MAX_AUTOMATIC_TOPICS", 2)
    monkeypatch.setattr(topic_creation, "_AUTOMATIC_WAIT_S", 0)
    creation = HangingCreation(cluster_metadata)
    properties = broker_properties(tmp_path, request_timeout_ms="600000")
    async with (
        BrokerNode(BrokerConfig.parse(properties), metadata=cluster_metadata) as node,
        KafkaWire(node.port("PLAINTEXT")) as wire,
    ):
        creation.go.clear()
        for name in "abc":
            assert await codes(wire, name) == {name: ErrorCode.leader_not_available}
        creation.go.set()
        await eventually(lambda: node.view.topic("a") and node.view.topic("b"))
        assert creation.asked == [["a"], ["b"]]

        async def is_there():
            return (await codes(wire, "c"))["c"] is ErrorCode.none

        await eventually(is_there)


async def test_a_broker_stops_while_a_creation_hangs(tmp_path, cluster_metadata):
    creation = HangingCreation(cluster_metadata)
    properties = broker_properties(tmp_path, request_timeout_ms="600000")
    async with BrokerNode(BrokerConfig.parse(properties), metadata=cluster_metadata) as node:
        creation.go.clear()
        async with KafkaWire(node.port("PLAINTEXT")) as wire:
            assert await codes(wire, "new") == {"new": ErrorCode.leader_not_available}
    assert "new" not in await stored_topics(cluster_metadata)
