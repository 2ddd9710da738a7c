"""While the metadata service is down or slow, coordinators return codes that clients retry."""

import uuid
from contextlib import closing

import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.errors import DeadlineExceededError, UnavailableError
from confluent_kafka import Consumer, TopicPartition
from fixtures.api_requests import values_of
from fixtures.broker.cluster_steps import stop
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import consume, create_topic, in_thread, poll_messages, produce
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

LOADING = ErrorCode.coordinator_load_in_progress
NOT_AVAILABLE = ErrorCode.coordinator_not_available


async def ask(broker, api, version, **fields):
    values = values_of(api, uuid.UUID(bytes=broker.view.topic("t").topic_id.raw)) | fields
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        return await wire.ask(api, version, values)


@pytest.mark.parametrize("failure", [UnavailableError, DeadlineExceededError, TimeoutError])
async def test_error_codes(broker, cluster_metadata, monkeypatch, failure):
    await in_thread(create_topic, bootstrap(broker), "t")
    await eventually(lambda: broker.view.topic("t"))
    await broker.groups.load("g")

    def fail():
        raise failure("no response")

    monkeypatch.setattr(cluster_metadata, "before_call", fail)
    for stable in (False, True):
        fetched = await ask(broker, ApiKey.OFFSET_FETCH, 7, require_stable=stable)
        assert fetched.error_code is LOADING
        fetched = await ask(broker, ApiKey.OFFSET_FETCH, 9, require_stable=stable)
        assert fetched.groups[0].error_code is LOADING
    assert (await ask(broker, ApiKey.LIST_GROUPS, 4)).error_code is LOADING
    assert (await ask(broker, ApiKey.DESCRIBE_GROUPS, 5)).groups[0].error_code is LOADING
    assert (await ask(broker, ApiKey.JOIN_GROUP, 5, group_id="new")).error_code is LOADING
    committed = await ask(broker, ApiKey.OFFSET_COMMIT, 7)
    assert committed.topics[0].partitions[0].error_code is NOT_AVAILABLE
    assert (await ask(broker, ApiKey.OFFSET_DELETE, 0)).error_code is NOT_AVAILABLE
    assert (await ask(broker, ApiKey.CONSUMER_GROUP_HEARTBEAT, 1)).error_code is NOT_AVAILABLE


async def test_offset_fetch_is_retriable_while_no_broker_has_a_lease(
    broker, cluster_metadata, monkeypatch
):
    async def refuse(_):
        raise UnavailableError("down")

    # The broker's next heartbeat would otherwise make it register again.
    monkeypatch.setattr(cluster_metadata, "register_broker", refuse)
    await in_thread(create_topic, bootstrap(broker), "t")
    await stop(cluster_metadata, 1)
    await eventually(lambda: not broker.view.live_brokers())
    assert (await ask(broker, ApiKey.OFFSET_FETCH, 7)).error_code is LOADING


async def test_consumer_started_during_an_outage_resumes_at_its_offset(
    broker, cluster_metadata, monkeypatch
):
    address = bootstrap(broker)
    await in_thread(create_topic, address, "t")
    await in_thread(produce, address, "t", [b"a", b"b"])
    await in_thread(lambda: consume(address, "t", 1, group="g"))
    failures = [UnavailableError("down")] * 3
    pending_offsets = cluster_metadata.transactions.pending_offsets

    async def fail_at_first(group_id):
        if failures:
            raise failures.pop()
        return await pending_offsets(group_id)

    def resume():
        with closing(Consumer({"bootstrap.servers": address, "group.id": "g"})) as consumer:
            consumer.assign([TopicPartition("t", 0)])
            return poll_messages(consumer, 1)[0].value()

    monkeypatch.setattr(cluster_metadata.transactions, "pending_offsets", fail_at_first)
    assert await in_thread(resume) == b"b"
    assert not failures
