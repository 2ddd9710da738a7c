"""Which connections get a pause as throttle time."""

import asyncio
import time
import uuid
from datetime import timedelta

import pytest
from aquifer_broker.diskless import windows
from aquifer_broker.protocol.versions import ApiKey
from aquifer_coordinator.domain.sequencer import Sequencer
from fixtures.broker.coordinated_cluster import running_coordinated_cluster
from fixtures.broker.logs import client_batch
from fixtures.broker.replicated_brokers import produce, send_produce
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

KINDS = {"leader": {"diskless.mode": "leader"}, "coordinated": {"diskless.mode": "coordinator"}}
PACING = "diskless.producer.pacing.enable"


@pytest.fixture
async def cluster(tmp_path, metadata_dsn, monkeypatch):
    # A stalled machine does not make a file too old, and a producer has time to fill its window.
    advance = Sequencer.advance
    monkeypatch.setattr(Sequencer, "advance", lambda self, epoch, _: advance(self, epoch, -1))
    async with running_coordinated_cluster(tmp_path, metadata_dsn, monkeypatch, ()) as running:
        await running.start(1, **{"diskless.wal.puts.per.second": "2"})
        async with KafkaWire(running.any.port("PLAINTEXT")) as wire:
            await WireTopic.create(wire, "classic")
            for name, configs in KINDS.items():
                await WireTopic.create(wire, name, **{"diskless.enable": "true"}, **configs)
            yield running


async def pause_after_a_window(topic):
    """Sends three requests, and waits for their responses and for any pause."""
    for _ in range(3):
        await send_produce(topic, client_batch(timestamp_ms=int(time.time() * 1000)))
    responses = [await topic.wire.receive(ApiKey.PRODUCE, 9) for _ in range(3)]
    pause_s = max(each.throttle_time.total_seconds() for each in responses)
    await asyncio.sleep(pause_s)
    return pause_s


async def pauses(topic):
    return [await pause_after_a_window(topic) for _ in range(3)]


@pytest.mark.parametrize("name", KINDS)
async def test_a_full_window_is_paused_until_the_switch_is_off(cluster, name):
    async with KafkaWire(cluster.any.port("PLAINTEXT")) as wire:
        topic = WireTopic(wire, name, uuid.uuid4())
        assert 0 < await eventually(lambda: pause_after_a_window(topic), interval_s=0) < 0.5

        change = {"name": PACING, "config_operation": 0, "value": "false"}
        resources = [{"resource_type": 4, "resource_name": "", "configs": [change]}]
        request = {"resources": resources, "validate_only": False}
        [result] = (await wire.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request)).responses
        assert not result.error_code
        await eventually(lambda: not cluster.any.services.windows._settings.paces_producers)
        assert await pauses(topic) == [0] * 3


async def test_connections_that_a_pause_would_harm_get_none(cluster, monkeypatch):
    """Each would be paused after every response, if that were allowed."""
    monkeypatch.setattr(windows.ProducerPacing, "pause_s", lambda *_, **__: 0.001)

    async def is_paused(prepare):
        async with KafkaWire(cluster.any.port("PLAINTEXT")) as wire:
            await prepare(wire)
            return bool(await pause_after_a_window(WireTopic(wire, "coordinated", uuid.uuid4())))

    def named(software):
        texts = {"client_software_name": software, "client_software_version": "3.0"}
        return lambda wire: wire.ask(ApiKey.API_VERSIONS, 3, texts)

    def in_transaction(wire):
        topics = [{"name": "leader", "partition_data": [{"index": 0, "records": None}]}]
        request = {
            "transactional_id": "x",
            "acks": 1,
            "timeout": timedelta(seconds=1),
            "topic_data": topics,
        }
        return wire.ask(ApiKey.PRODUCE, 9, request)

    def with_classic(wire):
        return produce(WireTopic(wire, "classic", uuid.uuid4()), client_batch())

    assert await is_paused(named("apache-kafka-java"))
    for each in (named("kafka-python"), in_transaction, with_classic):
        assert not await is_paused(each)
