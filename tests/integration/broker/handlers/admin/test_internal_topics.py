"""Kafka's internal topics are never created empty."""

from datetime import timedelta

import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.internal_topics import INTERNAL_TOPICS, KRAFT_LOG
from aquifer_core.cluster_metadata.topology import NewTopic
from fixtures.broker.cluster_steps import stored_topics
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode


@pytest.fixture
async def wire(broker):
    async with KafkaWire(broker.port("PLAINTEXT")) as connected:
        yield connected


async def describe(wire, name, *, allow_creation):
    asked = {
        "topics": [{"topic_id": None, "name": name}],
        "allow_auto_topic_creation": allow_creation,
        "include_topic_authorized_operations": False,
    }
    return (await wire.ask(ApiKey.METADATA, 12, asked)).topics[0]


async def create(wire, name):
    topic = {
        "name": name,
        "num_partitions": 1,
        "replication_factor": 1,
        "assignments": [],
        "configs": [],
    }
    asked = {"topics": [topic], "timeout": timedelta(seconds=30), "validate_only": False}
    return (await wire.ask(ApiKey.CREATE_TOPICS, 7, asked)).topics[0]


async def test_no_request_creates_one(wire, cluster_metadata):
    unknown, invalid = ErrorCode.unknown_topic_or_partition, ErrorCode.invalid_topic_exception
    expected = dict.fromkeys(INTERNAL_TOPICS, (invalid, invalid))
    expected[KRAFT_LOG] = (unknown, ErrorCode.invalid_request)
    for name, codes in expected.items():
        automatic = await describe(wire, name, allow_creation=True)
        explicit = await create(wire, name)
        assert (automatic.error_code, explicit.error_code) == codes
        assert "admin API" in explicit.error_message
        assert (await describe(wire, name, allow_creation=False)).error_code is unknown
    assert not await stored_topics(cluster_metadata)


async def test_one_from_an_earlier_release_is_served_until_it_is_deleted(
    broker, wire, cluster_metadata, monkeypatch
):
    name = "__share_group_state"
    with monkeypatch.context() as earlier:
        earlier.setattr(
            "aquifer_metadata.adapters.postgres.cluster.topics.check_new_name", lambda _: None
        )
        await cluster_metadata.create_topics([NewTopic(name=name)])
    await eventually(lambda: broker.services.partitions.get(name, 0))
    found = await describe(wire, name, allow_creation=True)
    assert (found.error_code, found.is_internal) == (ErrorCode.none, True)
    assert (await create(wire, name)).error_code is ErrorCode.topic_already_exists

    asked = {"topic_names": [name], "timeout": timedelta(seconds=30)}
    assert not (await wire.ask(ApiKey.DELETE_TOPICS, 5, asked)).responses[0].error_code
    await eventually(lambda: broker.view.topic(name) is None)
    found = await describe(wire, name, allow_creation=True)
    assert found.error_code is ErrorCode.invalid_topic_exception
