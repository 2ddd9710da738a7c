"""A producer that waits for its window, seen through `aquifer status` and helped by a dynamic setting."""

import asyncio
import uuid
from contextlib import suppress
from datetime import timedelta

import pytest
from aquifer_broker.diskless import windows
from aquifer_broker.protocol.versions import ApiKey
from aquifer_coordinator.domain.sequencer import Sequencer
from fixtures.broker.coordinated_cluster import running_coordinated_cluster
from fixtures.broker.logs import client_batch
from fixtures.broker.replicated_brokers import receive_produce, send_produce
from fixtures.clients.wire_topic import WireTopic
from fixtures.clients.wire_transactions import WireProducer
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.wide

USUAL, CAP = "diskless.wal.puts.per.second", "diskless.wal.max.puts.per.second"
KINDS = {"leader": {"diskless.mode": "leader"}, "coordinated": {"diskless.mode": "coordinator"}}


async def keep_five_in_flight(port, name):
    async with KafkaWire(port) as wire:
        wire.client_id = f"[{name}]\n"
        topic, batch = WireTopic(wire, name, uuid.uuid4()), client_batch(value=bytes(16_000))
        for _ in range(4):
            await send_produce(topic, batch)
        while True:
            await send_produce(topic, batch)
            await receive_produce(topic)


async def alter_brokers(wire, key, value):
    change = {"name": key, "config_operation": 0, "value": value}
    resource = {"resource_type": 4, "resource_name": "", "configs": [change]}
    request = {"resources": [resource], "validate_only": False}
    return (await wire.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request)).responses[0].error_code


async def test_status_names_the_producer_and_the_limit_of_both_kinds(
    tmp_path, metadata_dsn, monkeypatch
):
    # A stalled machine neither makes a file too old nor ends the report.
    advance = Sequencer.advance
    monkeypatch.setattr(Sequencer, "advance", lambda self, epoch, _: advance(self, epoch, -1))
    monkeypatch.setattr(windows, "_REPORT_AFTER_S", 0.1)
    monkeypatch.setattr(windows, "_REPORT_FOR_S", 600)
    monkeypatch.setattr(windows, "_LIMITED_SHARE", 0)
    async with (
        running_coordinated_cluster(tmp_path, metadata_dsn, monkeypatch, brokers=(1,)) as cluster,
        KafkaWire(port := cluster.any.port("PLAINTEXT")) as wire,
    ):
        admin = AdminCommand(**cluster._endpoints)

        def limits():
            behind = cluster.any.services.windows.behind()
            return [(each.broker_setting, each.puts_per_s) for each in behind]

        assert await alter_brokers(wire, CAP, "0") is ErrorCode.invalid_config
        assert await alter_brokers(wire, USUAL, "3") is ErrorCode.none
        for name, configs in KINDS.items():
            await WireTopic.create(wire, name, **{"diskless.enable": "true"}, **configs)
        producers = asyncio.gather(*(keep_five_in_flight(port, name) for name in KINDS))
        try:
            await eventually(lambda: limits() == [(USUAL, 3)] * 2)
            status = await admin.json("status")
            assert await alter_brokers(wire, CAP, "10") is ErrorCode.none
            await eventually(lambda: limits() == [(CAP, 10)] * 2)
        finally:
            producers.cancel()
            with suppress(asyncio.CancelledError):
                await producers

    for name in KINDS:
        (line,) = [each for each in status["warnings"] if f'"[{name}]\n"' in each]
        assert "is falling behind on broker 1" in line
        assert "Raise the producer's batch.size." in line
        assert f"{USUAL} limits the broker to 3 uploads a second; a higher {CAP}" in line


async def snapshot_until_refused(producer, name, topic):
    """Sends old batches one at a time, as a source connector does. Returns the error that ends it."""
    assert await producer.init() is ErrorCode.none
    await producer.send(topic, b"first")
    async with KafkaWire(producer.port) as wire:
        wire.client_id = f"connector-producer-{name}-0"
        sequence = 0
        while True:
            sequence += 1
            batch = client_batch(
                value=bytes(12_000),
                producer_id=producer.producer_id,
                epoch=producer.epoch,
                sequence=sequence,
                transactional=True,
            )
            request = {
                "transactional_id": producer.transactional_id,
                "acks": -1,
                "timeout": timedelta(seconds=60),
                "topic_data": [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}],
            }
            while True:
                response = await wire.ask(ApiKey.PRODUCE, {1: 9, 2: 12}[producer.protocol], request)
                code = response.responses[0].partition_responses[0].error_code
                if not code.retriable:
                    break
            if code is not ErrorCode.none:
                return code


async def test_status_names_the_connectors_setting_after_its_transaction_was_aborted(
    tmp_path, metadata_dsn, monkeypatch
):
    advance = Sequencer.advance
    monkeypatch.setattr(Sequencer, "advance", lambda self, epoch, _: advance(self, epoch, -1))
    monkeypatch.setattr(windows, "_REPORT_AFTER_S", 0.1)
    monkeypatch.setattr(windows, "_REPORT_FOR_S", 600)
    connectors = {f"{kind}-v{protocol}": (kind, protocol) for kind in KINDS for protocol in (1, 2)}
    async with (
        running_coordinated_cluster(tmp_path, metadata_dsn, monkeypatch, brokers=(1,)) as cluster,
        KafkaWire(port := cluster.any.port("PLAINTEXT")) as wire,
        asyncio.TaskGroup() as snapshots,
    ):
        followed = cluster.any.services.windows
        for name, configs in KINDS.items():
            await WireTopic.create(wire, name, **{"diskless.enable": "true"}, **configs)
        running = [
            snapshots.create_task(
                snapshot_until_refused(WireProducer(port, name, protocol), name, kind)
            )
            for name, (kind, protocol) in connectors.items()
        ]
        await eventually(lambda: len(followed.behind()) == len(connectors))
        for name in connectors:
            assert await WireProducer(port, name).init() is ErrorCode.none
        codes = await asyncio.gather(*running)
        status = await AdminCommand(**cluster._endpoints).json("status")

    for name in connectors:
        (line,) = [line for line in status["warnings"] if f'connector "{name}"' in line]
        assert "lost a transaction" in line, codes
        assert "Set producer.override.batch.size=1000000" in line
