"""Share groups over the Kafka protocol."""

import asyncio
import itertools
from datetime import timedelta

import pytest
from aquifer_broker.log.values import AppendOrigin
from aquifer_broker.protocol.entities import to_uuid
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.topology import NewPartitions
from aquifer_standalone.kafka.tools import KafkaTools
from confluent_kafka import ShareConsumer
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.group_requests import (
    ACCEPT,
    REJECT,
    RELEASE,
    RENEW,
    heartbeat,
    set_configs,
    set_start_offset,
    share_request,
)
from fixtures.broker.logs import client_batch, end_marker
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import in_thread, produce
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually, eventually_sync
from kio.schema.errors import ErrorCode


class Session:
    def __init__(self, wire, topic_id, member="m"):
        self._wire, self._names, self._epochs = wire, ("g", member, topic_id), itertools.count()

    async def _request(self, api, *acknowledgements, **fields):
        request = share_request(*self._names, next(self._epochs), *acknowledgements, **fields)
        return (await self._wire.ask(api, 2, request)).responses[0].partitions[0]

    async def fetch(self, **fields):
        acquired = (await self._request(ApiKey.SHARE_FETCH, **fields)).acquired_records
        return [(each.first_offset, each.last_offset, each.delivery_count) for each in acquired]

    async def acknowledge(self, *acknowledgements, **fields):
        return (
            await self._request(ApiKey.SHARE_ACKNOWLEDGE, *acknowledgements, **fields)
        ).error_code


async def configure(wire, *resource, **configs):
    response = await wire.ask(
        ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, set_configs(*resource, **configs)
    )
    assert not response.responses[0].error_code, response


@pytest.fixture
async def topic(broker):
    """A topic with ten records, and an empty share group `g`."""
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        topic = await WireTopic.create(wire, retention_ms="-1")
        await eventually(lambda: broker.services.partitions.get("t", 0).is_leader)
        await topic.produce(client_batch(10, timestamp_ms=1000))
        for epoch in (0, -1):
            await wire.ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, heartbeat("g", "m", "t", epoch))
        yield topic


async def test_default_start_is_the_log_end_and_a_reset_reaches_the_leader(topic):
    assert await Session(topic.wire, topic.topic_id).fetch(max_wait=timedelta(0)) == []
    await topic.wire.ask(ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, set_start_offset("g", "t", 4))
    assert await Session(topic.wire, topic.topic_id, "n").fetch() == [(4, 9, 1)]


@pytest.mark.parametrize("strategy", ["latest", "by_duration:PT1H"])
async def test_an_added_partition_is_read_from_its_start(broker, topic, cluster_metadata, strategy):
    await configure(topic.wire, "g", share_auto_offset_reset=strategy)
    assert await Session(topic.wire, topic.topic_id).fetch(max_wait=timedelta(0)) == []

    await cluster_metadata.create_partitions([NewPartitions(name="t", total_count=2)])
    await eventually(lambda: (added := broker.services.partitions.get("t", 1)) and added.is_leader)
    await topic.produce(client_batch(3, timestamp_ms=1000), partition=1)

    assert await Session(topic.wire, topic.topic_id, "n").fetch(partition=1) == [(0, 2, 1)]


async def test_start_by_duration_and_release_on_disconnect(broker, topic):
    await configure(topic.wire, "g", share_auto_offset_reset="by_duration:PT1H")
    await topic.produce(client_batch(2, timestamp_ms=broker.services.clock.now_ms()))
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        assert await Session(wire, topic.topic_id).fetch() == [(10, 11, 1)]
    assert await Session(topic.wire, topic.topic_id, "n").fetch() == [(10, 11, 2)]


async def test_read_committed_skips_aborted_and_open_transactions(broker, topic):
    await configure(
        topic.wire, "g", share_auto_offset_reset="earliest", share_isolation_level="read_committed"
    )
    partition = broker.services.partitions.get("t", 0)
    for producer, commit in enumerate([False, True, None]):
        batch = client_batch(2, producer_id=producer, epoch=0, sequence=0, transactional=True)
        await partition.append(batch, leader_epoch=partition.leader_epoch, require_min_isr=False)
        if commit is not None:
            await partition.append(
                end_marker(producer, 0, commit=commit),
                leader_epoch=partition.leader_epoch,
                require_min_isr=False,
                origin=AppendOrigin.COORDINATOR,
            )
    session = Session(topic.wire, topic.topic_id)
    assert await session.fetch(max_records=10) == [(0, 9, 1)]
    assert await session.fetch() == [(13, 14, 1)]


async def test_acknowledgement_that_is_not_stored_fails_and_is_redelivered(topic, cluster_metadata):
    await configure(topic.wire, "g", share_auto_offset_reset="earliest")
    session = Session(topic.wire, topic.topic_id)
    await session.fetch()
    cluster_metadata.available = False
    assert await session.acknowledge((0, 9, ACCEPT)) is ErrorCode.kafka_storage_error
    cluster_metadata.available = True
    assert await session.fetch() == [(0, 9, 1)]


async def test_a_slow_store_does_not_delay_a_fetch_beyond_its_wait(
    topic, cluster_metadata, monkeypatch
):
    await configure(topic.wire, "g", share_auto_offset_reset="earliest")
    store, resumed = cluster_metadata.group_states, asyncio.Event()

    async def stalled(*arguments, claim=store.claim_share):
        await resumed.wait()
        return await claim(*arguments)

    monkeypatch.setattr(store, "claim_share", stalled)
    session = Session(topic.wire, topic.topic_id)
    assert await session.fetch(max_wait=timedelta(0)) == []
    resumed.set()
    assert await session.fetch() == [(0, 9, 1)]


async def test_renewal_lock_expiry_and_delivery_limit(broker, topic, monkeypatch):
    await configure(
        topic.wire, "g", share_auto_offset_reset="earliest", share_delivery_count_limit="2"
    )
    session, shares = Session(topic.wire, topic.topic_id), broker.services.shares

    async def at(seconds):
        monkeypatch.setattr(shares, "now_ms", lambda: seconds * 1000)
        await shares.sweep()

    await at(0)
    assert await session.fetch() == [(0, 9, 1)]
    await at(20)
    assert not await session.acknowledge((0, 4, RENEW), is_renew_ack=True)
    await at(30)
    assert await session.acknowledge((5, 9, ACCEPT)) is ErrorCode.invalid_record_state
    assert await session.fetch() == [(5, 9, 2)]
    await at(60)
    assert await session.fetch() == [(0, 4, 2)]


async def test_delivery_state_survives_a_leader_change(node_cluster):
    await node_cluster.create(1, 2, 3)
    await node_cluster.produce(*[b"v"] * 5)
    nodes, topic_id = node_cluster.nodes, to_uuid(node_cluster.any.view.topic("t").topic_id)
    async with KafkaWire(
        nodes[nodes[1].services.placement.coordinator("g").broker_id].port("PLAINTEXT")
    ) as wire:
        await wire.ask(ApiKey.ALTER_SHARE_GROUP_OFFSETS, 0, set_start_offset("g", "t", 0))
    await node_cluster.values(2)
    async with KafkaWire(nodes[1].port("PLAINTEXT")) as wire:
        session = Session(wire, topic_id)
        assert await session.fetch() == [(0, 4, 1)]
        assert not await session.acknowledge((0, 4, ACCEPT, RELEASE, REJECT, ACCEPT, RELEASE))
    await node_cluster.stop(1)
    await node_cluster.until(leader=2)
    async with KafkaWire(nodes[2].port("PLAINTEXT")) as wire:
        assert await Session(wire, topic_id).fetch() == [(1, 1, 2), (4, 4, 2)]


@pytest.fixture
async def mixed_log(tmp_path, cluster_metadata):
    """An address and the values of `t`: 100 only in tiered storage, 100 local, 100 in WAL files."""
    values = [b"record-%03d" % n for n in range(300)]
    async with DisklessBrokers(tmp_path, cluster_metadata) as cluster:
        await cluster.open()
        wire = (await cluster.create(1, 2, remote_storage_enable="true")).wire
        address = bootstrap(cluster.nodes[1])
        await in_thread(produce, address, "t", values[:100])
        await configure(wire, "t", 2, local_retention_ms="1")
        await eventually(lambda: cluster.log(1).config.local_retention_ms == 1)
        await cluster.log(1).roll_active()
        await eventually(lambda: cluster.log(1).local_log_start_offset == 100)
        await configure(wire, "t", 2, local_retention_ms="-2")
        await eventually(lambda: cluster.log(1).config.local_retention_ms != 1)
        await in_thread(produce, address, "t", values[100:200])
        await configure(wire, "t", 2, diskless_enable="true", diskless_mode="leader")
        await eventually(lambda: cluster.log(1).config.diskless_enable)
        await in_thread(produce, address, "t", values[200:])
        assert [value in cluster.log_bytes(1) for value in values[::100]] == [False, True, False]
        await configure(wire, "g", share_auto_offset_reset="earliest")
        yield address, values


async def test_librdkafka_reads_tiered_classic_and_diskless_records(mixed_log):
    """DL-49."""
    address, values = mixed_log
    seen = []

    def run():
        with ShareConsumer({"bootstrap.servers": address, "group.id": "g"}) as consumer:
            consumer.subscribe(["t"])

            def done():
                seen.extend(each.value() for each in consumer.poll(0.2))
                return len(seen) >= len(values)

            eventually_sync(done)

    await in_thread(run)
    assert seen == values


@pytest.mark.wide
@pytest.mark.timeout(400)
async def test_java_share_consumer_and_kafka_share_groups(kafka_installation, mixed_log):
    """DL-49."""
    address, values = mixed_log

    async def run(tool, arguments):
        tools = KafkaTools(kafka_installation, address)
        main_class = f"org.apache.kafka.tools.consumer.{tool}"
        return (await tools.run(main_class, "--group", "g", *arguments.split())).split()

    assert await run("ConsoleShareConsumer", "--topic t --max-messages 300") == values
    admin = "group.ShareGroupCommand"
    assert (await run(admin, "--describe"))[-2:] == [b"300", b"0"]
    await run(admin, "--reset-offsets --topic t --to-earliest --execute")
    assert (await run(admin, "--describe"))[-2:] == [b"0", b"300"]
