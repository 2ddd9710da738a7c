"""Requests that are long, repeat themselves, or whose responses are never read."""

import asyncio
import struct
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Any

import pytest
from aquifer_broker.app import BrokerNode
from aquifer_broker.handlers import metadata
from aquifer_broker.handlers.admin import configs
from aquifer_broker.protocol import dispatch, pacing
from aquifer_broker.protocol.client import Client, Reply
from aquifer_broker.protocol.codec import decode_response, encode_request
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey
from aquifer_core.bounds.requests import (
    AUTO_CREATED_TOPICS,
    DESCRIBED_CONFIG_BYTES,
    REQUEST_ELEMENTS,
    RESPONSE_BYTES,
    RESPONSE_ELEMENTS,
    UNREAD_RESPONSE_BYTES,
)
from fixtures.api_requests import SECOND, error_codes, values_of
from fixtures.broker.logs import client_batch
from fixtures.broker.node import StartBroker
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

BATCH = client_batch(value=b"v")


@pytest.fixture
async def topic(broker: BrokerNode) -> AsyncIterator[WireTopic]:
    """The topic `t` with three records."""
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        topic = await WireTopic.create(wire)
        for _ in range(3):
            await topic.produce(BATCH)
        yield topic


async def ask(topic: WireTopic, api_key: ApiKey, **values: Any) -> Any:
    """Ask in the newest version, with usual values for the other fields."""
    values = values_of(api_key, topic.topic_id) | values
    return await topic.wire.ask(api_key, SUPPORTED[api_key].highest, values)


def frame(api_key: ApiKey, version: int, **values: Any) -> bytes:
    return b"".join(encode_request(api_key, version, 1, "c", values))[4:]


def producers_of(count: int) -> bytes:
    topics = [{"name": "t", "partition_indexes": range(count)}]
    return frame(ApiKey.DESCRIBE_PRODUCERS, 0, topics=topics)


async def test_a_request_past_the_limit_gets_an_error_that_names_it(topic: WireTopic) -> None:
    await topic.wire.send_bytes(producers_of(REQUEST_ELEMENTS.most))
    response = await topic.wire.receive(ApiKey.DESCRIBE_PRODUCERS, 0)
    (refused,) = response.topics[0].partitions
    assert refused.error_code is ErrorCode.invalid_request
    assert REQUEST_ELEMENTS.name in refused.error_message
    assert (await topic.produce(BATCH)).base_offset == 3


async def test_the_connection_closes_if_the_response_has_no_place_for_the_error(
    topic: WireTopic,
) -> None:
    count = REQUEST_ELEMENTS.most + 1
    await topic.wire.send_bytes(struct.pack(">hhihi", 3, 1, 1, 0, count) + b"\0\1t" * count)
    with pytest.raises(asyncio.IncompleteReadError):
        await topic.wire.receive_bytes()


async def test_long_fetch_and_produce_requests_are_answered_whole(topic: WireTopic) -> None:
    data = [{"index": index, "records": BATCH} for index in range(2_000)]
    produced = await ask(
        topic, ApiKey.PRODUCE, topic_data=[{"topic_id": topic.topic_id, "partition_data": data}]
    )
    results = produced.responses[0].partition_responses
    assert (results[0].base_offset, [each.index for each in results]) == (3, list(range(2_000)))
    wanted = [{"partition": n, "fetch_offset": 3, "partition_max_bytes": 999} for n in range(2_000)]
    fetched = await ask(
        topic, ApiKey.FETCH, topics=[{"topic_id": topic.topic_id, "partitions": wanted}]
    )
    partitions = fetched.responses[0].partitions
    assert (len(partitions), len(partitions[0].records)) == (2_000, len(BATCH))


async def test_a_repeated_topic_is_described_once(topic: WireTopic) -> None:
    by_name = [{"name": name, "topic_id": None} for name in ("t", "a b") * 600]
    by_id = [{"name": name, "topic_id": topic.topic_id} for name in (None, "x", "y")]
    response = await ask(topic, ApiKey.METADATA, topics=by_name + by_id)
    assert [each.name for each in response.topics] == ["t", "a b"]


async def test_a_repeated_partition_is_described_once(topic: WireTopic) -> None:
    topics = [{"name": "t", "partition_indexes": indexes} for indexes in ([0, 0], [1, 0])]
    (described,) = (await ask(topic, ApiKey.DESCRIBE_PRODUCERS, topics=topics)).topics
    assert [each.partition_index for each in described.partitions] == [0, 1]
    topics = [{"topic": "t", "partitions": indexes} for indexes in ([0, 0], [1])]
    (log_dir,) = (await ask(topic, ApiKey.DESCRIBE_LOG_DIRS, topics=topics)).results
    assert [each.partition_index for each in log_dir.topics[0].partitions] == [0]


async def test_a_repeated_resource_gets_the_configs_of_all_its_mentions(topic: WireTopic) -> None:
    async def names(*keys: list[str] | None) -> set[str]:
        resources = [
            {"resource_type": 2, "resource_name": "t", "configuration_keys": each} for each in keys
        ]
        (result,) = (await ask(topic, ApiKey.DESCRIBE_CONFIGS, resources=resources)).results
        return {each.name for each in result.configs}

    assert await names(["segment.ms"], ["retention.ms"]) == {"segment.ms", "retention.ms"}
    assert await names(None, ["segment.ms"]) == await names(None)


async def test_each_topic_gets_its_own_configs_until_the_response_is_full(
    topic: WireTopic, monkeypatch: pytest.MonkeyPatch
) -> None:
    await WireTopic.create(topic.wire, "u", retention_ms="5")
    await WireTopic.create(topic.wire, "v", retention_ms="6")
    resources = [
        {"resource_type": 2, "resource_name": name, "configuration_keys": ["retention.ms"]}
        for name in "uv"
    ]
    response = await ask(topic, ApiKey.DESCRIBE_CONFIGS, resources=resources)
    assert [each.configs[0].value for each in response.results] == ["5", "6"]
    monkeypatch.setattr(configs, "DESCRIBED_CONFIG_BYTES", replace(DESCRIBED_CONFIG_BYTES, most=1))
    first, second = (await ask(topic, ApiKey.DESCRIBE_CONFIGS, resources=resources)).results
    assert first.configs[0].value == "5"
    assert DESCRIBED_CONFIG_BYTES.name in second.error_message


async def test_a_repeated_partition_is_fetched_once_from_its_last_offset(topic: WireTopic) -> None:
    wanted = [{"partition": 0, "fetch_offset": n, "partition_max_bytes": 999} for n in (0, 2)]
    topics = [{"topic_id": topic.topic_id, "partitions": wanted}] * 2
    (fetched,) = (await ask(topic, ApiKey.FETCH, topics=topics)).responses
    assert [len(each.records) for each in fetched.partitions] == [len(BATCH)]


async def test_a_padded_fetch_does_not_wait(topic: WireTopic) -> None:
    padding = [{"topic_id": topic.topic_id, "partitions": list(range(20_000))}]
    response = await ask(
        topic, ApiKey.FETCH, forgotten_topics_data=padding, min_bytes=10**6, max_wait=SECOND * 600
    )
    assert len(response.responses[0].partitions[0].records) == 3 * len(BATCH)


async def test_list_offsets_refuses_a_repeated_partition(topic: WireTopic) -> None:
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": 0}]}] * 2
    response = await ask(topic, ApiKey.LIST_OFFSETS, topics=topics)
    assert error_codes(response) == [ErrorCode.invalid_request] * 2


async def test_records_are_deleted_up_to_the_last_offset_given(topic: WireTopic) -> None:
    partitions = [{"partition_index": 0, "offset": offset} for offset in (3, 1)]
    await ask(topic, ApiKey.DELETE_RECORDS, topics=[{"name": "t", "partitions": partitions}])
    assert (await topic.offset(-2)).offset == 1


async def test_topics_past_the_limit_are_created_by_the_next_request(
    broker: BrokerNode, topic: WireTopic, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(metadata, "AUTO_CREATED_TOPICS", replace(AUTO_CREATED_TOPICS, most=1))
    topics = [{"name": name, "topic_id": None} for name in "ab"]
    response = await ask(topic, ApiKey.METADATA, topics=topics, allow_auto_topic_creation=True)
    assert response.topics[1].error_code is ErrorCode.leader_not_available
    await eventually(lambda: set(broker.services.view.topics) == {"t", "a"})
    await ask(topic, ApiKey.METADATA, topics=topics, allow_auto_topic_creation=True)
    await eventually(lambda: "b" in broker.services.view.topics)


async def test_pipelined_requests_let_the_loop_turn(
    broker: BrokerNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pacing, "SLICE_S", -1.0)
    client, turned = Client(host="a", port=1, listener="PLAINTEXT"), asyncio.Event()
    asyncio.get_running_loop().call_soon(turned.set)
    await broker.servers["PLAINTEXT"].dispatch(memoryview(frame(ApiKey.API_VERSIONS, 0)), client)
    assert turned.is_set()


async def test_unread_responses_are_limited_for_each_sender_and_in_all(
    start_broker: StartBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await start_broker(aquifer_response_max_bytes="1100000")
    request = memoryview(producers_of(25_000))  # is answered with 225 kB

    async def is_refused(host: str, limit: str = UNREAD_RESPONSE_BYTES.name) -> bool:
        client = Client(host=host, port=1, listener="PLAINTEXT")
        reply = await node.servers["PLAINTEXT"].dispatch(request, client)
        assert isinstance(reply, Reply)
        if reply.sent is not None:
            unread.callback(reply.sent)
            return False
        data = memoryview(b"".join(reply.buffers))[4:]
        (refused,) = decode_response(ApiKey.DESCRIBE_PRODUCERS, 0, data).topics[0].partitions
        return limit in refused.error_message

    async with AsyncExitStack() as unread:
        refusals = [await is_refused(host) for host in "aabcde"]
        assert refusals == [False, True, False, False, False, True]
        assert node.services.response_budget.used_bytes > 900_000
    assert node.services.response_budget.used_bytes == 0
    assert not await is_refused("a")
    monkeypatch.setattr(dispatch, "RESPONSE_BYTES", replace(RESPONSE_BYTES, most=200_000))
    assert await is_refused("b", RESPONSE_BYTES.name)
    monkeypatch.setattr(dispatch, "RESPONSE_ELEMENTS", replace(RESPONSE_ELEMENTS, most=25_000))
    assert await is_refused("b", RESPONSE_ELEMENTS.name)
