"""Quotas over the Kafka protocol. Rates are measured on a clock that the tests advance."""

import asyncio
from datetime import timedelta

import pytest
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.formats.batches.record_batch import iter_batches
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.group_requests import ACCEPT, heartbeat, set_configs, share_request
from fixtures.broker.listener import busy_count
from fixtures.broker.logs import ManualClock, client_batch
from fixtures.broker.replicated_brokers import ReplicatedBrokers, send_produce
from fixtures.clients.kafka_quotas import set_quota
from fixtures.clients.kafka_security import User, secure_properties
from fixtures.clients.wire_topic import WireTopic
from fixtures.polling import eventually

BATCH = client_batch(value=bytes(4000))
EVERYONE = {"user": None}


def stop_time(node):
    quotas = node.services.quotas
    clock = quotas.produce._clock = quotas.fetch._clock = ManualClock(0)
    return clock


@pytest.fixture
async def cluster(tmp_path, cluster_metadata):
    async with ReplicatedBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.start(1)
        yield brokers


async def produce(topic, **options):
    """The throttle time of an accepted batch."""
    await send_produce(topic, BATCH, **options)
    response = await topic.wire.receive(ApiKey.PRODUCE, 9)
    assert not response.responses[0].partition_responses[0].error_code
    return millis(response.throttle_time)


async def fetched(topic):
    """The offsets of the next Fetch response's batches, and its throttle time."""
    response = await topic.wire.receive(ApiKey.FETCH, 12)
    assert not response.error_code
    offsets = [
        batch.base_offset
        for each in response.responses
        for batch in iter_batches(each.partitions[0].records or b"")
    ]
    return offsets, millis(response.throttle_time)


async def fetch(topic, offset, **options):
    await topic.send_fetch(offset, **options)
    return await fetched(topic)


async def assert_muted(topic):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(topic.offset(-1), 0.1)


@pytest.mark.parametrize("acks", [0, 1, -1])
async def test_a_producer_over_its_quota_is_muted_after_its_records_are_stored(cluster, acks):
    topic, other = await cluster.create(1), await cluster.connect(1)
    stop_time(cluster.nodes[1])
    other.wire.client_id = "other"
    await set_quota(other.wire, {"client-id": "wire"}, producer_byte_rate=10)
    if acks:
        # The request is a little larger than its batch, and 10 s worth is free.
        assert 0 < await produce(topic, acks=acks) - (len(BATCH) * 100 - 10_000) < 10_000
    else:
        await send_produce(topic, BATCH, acks=0)
    await eventually(lambda: cluster.log(1).log_end_offset == 1)
    await send_produce(topic, BATCH, acks=0)
    await assert_muted(topic)
    assert await produce(other) == 0
    assert cluster.log(1).log_end_offset == 2


async def test_changes_apply_to_a_connection_that_is_served_again_after_its_pause(cluster):
    topic = await cluster.create(1)
    stop_time(cluster.nodes[1])
    await set_quota(topic.wire, EVERYONE, producer_byte_rate=1000)
    assert [await produce(topic) for _ in range(2)] == [0, 0]
    await set_quota(topic.wire, EVERYONE, producer_byte_rate=1220)
    assert await produce(topic) > 0
    await set_quota(topic.wire, EVERYONE, producer_byte_rate=None)
    assert await produce(topic) == 0


async def test_a_quota_applies_to_the_authenticated_user(start_broker):
    node = await start_broker(**secure_properties() | {"super.users": "User:admin;User:alice"})
    port = node.port("PLAINTEXT")
    await User(port).create("t")
    async with User(port).connect() as admin, User(port, "alice").connect() as alice:
        await set_quota(admin, {"user": "alice"}, producer_byte_rate=1)
        assert await produce(WireTopic(admin, "t", None)) == 0
        assert await produce(WireTopic(alice, "t", None)) > 0


async def test_a_fetch_is_cut_to_the_quota_and_a_throttled_one_is_empty(cluster):
    topic = await cluster.create(1)
    clock = stop_time(cluster.nodes[1])
    for _ in range(6):
        await produce(topic)
    await set_quota(topic.wire, EVERYONE, consumer_byte_rate=1000)
    assert await fetch(topic, 0) == ([0, 1], 0)
    assert await fetch(topic, 2) == ([2], 0)
    throttled = ([], len(BATCH))  # the first response ended with a part of a batch
    assert await fetch(topic, 3) == throttled
    await assert_muted(topic)
    assert await fetch(await cluster.connect(1), 3, replica_id=1) == throttled
    clock.now += 11_000
    assert await fetch(await cluster.connect(1), 3) == ([3, 4], 0)


async def test_waiting_fetches_do_not_each_get_the_whole_quota(cluster):
    topic = await cluster.create(1)
    stop_time(cluster.nodes[1])
    await set_quota(topic.wire, EVERYONE, consumer_byte_rate=1)
    readers = [await cluster.connect(1) for _ in range(3)]
    for each in readers:
        await each.send_fetch(0, min_bytes=1, max_wait_ms=50_000)
    await eventually(lambda: busy_count(cluster.nodes[1].servers["PLAINTEXT"]) == 3)
    await produce(topic)
    throttled = ([], (len(BATCH) - 10) * 1000)
    assert sorted([await fetched(each) for each in readers]) == [throttled, throttled, ([0], 0)]


async def test_a_throttled_share_fetch_acknowledges_and_acquires_nothing(cluster):
    topic = await cluster.create(1)
    wire, clock = topic.wire, stop_time(cluster.nodes[1])
    for _ in range(2):
        await produce(topic)
    await wire.ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, heartbeat("g", "m", "t", 0))
    configs = set_configs("g", share_auto_offset_reset="earliest")
    await wire.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, configs)
    await set_quota(wire, EVERYONE, consumer_byte_rate=400)

    async def share_fetch(epoch, *acknowledgements):
        request = share_request(
            "g", "m", topic.topic_id, epoch, *acknowledgements, max_wait=timedelta(seconds=50)
        )
        response = await wire.ask(ApiKey.SHARE_FETCH, 2, request)
        (result,) = response.responses[0].partitions
        assert (result.error_code, result.acknowledge_error_code) == (0, 0)
        acquired = [(each.first_offset, each.last_offset) for each in result.acquired_records]
        return acquired, millis(response.throttle_time)

    assert await share_fetch(0) == ([(0, 0)], 0)
    assert await share_fetch(1, (0, 0, ACCEPT)) == ([], round((len(BATCH) - 4000) * 2.5))
    clock.now += 11_000
    assert await share_fetch(2) == ([(1, 1)], 0)


async def test_diskless_and_tiered_traffic_counts_and_that_of_brokers_does_not(
    tmp_path, cluster_metadata
):
    async with DisklessBrokers(tmp_path, cluster_metadata) as cluster:
        await cluster.open(2)
        topic = await cluster.create(
            1, 2, diskless_enable="true", diskless_mode="leader", min_insync_replicas="2"
        )
        for node in cluster.nodes.values():
            stop_time(node)
        await set_quota(topic.wire, EVERYONE, producer_byte_rate=1, consumer_byte_rate=1)
        await eventually(lambda: cluster.nodes[2].services.quotas.produce.quotas)
        # Each broker has a rate of its own, and the second one commits through the leader.
        assert (
            await produce(await cluster.connect(2)) == await produce(await cluster.connect(1)) > 0
        )
        assert await produce(await cluster.connect(1)) > 0
        await cluster.alter("segment.ms", "1")
        await cluster.alter("local.retention.bytes", "0")
        await cluster.fence()
        await eventually(lambda: not cluster.log_bytes(1))

        async def read():
            return (await fetch(topic, 0))[0]

        assert await eventually(read) == [0]
        assert await fetch(topic, 1) == ([], (len(BATCH) - 10) * 1000)
