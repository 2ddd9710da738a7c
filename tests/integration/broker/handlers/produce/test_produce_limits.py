"""The limits on a Produce request as a whole, for every kind of topic."""

import asyncio
import datetime
from dataclasses import replace
from unittest.mock import Mock

import pytest
from aquifer_broker.handlers.produce import admission, handler
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.bounds import records as bounds
from aquifer_core.formats.batches.batch_layout import CompressionCodec
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.raw_batches import BASE_MS, raw_batch, records_at, repeated_record
from kio.schema.errors import ErrorCode

OK = ErrorCode.none
WORK = "aquifer_broker.log.append.request_work"


@pytest.fixture
async def topic(broker):
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        yield await WireTopic.create(wire, cleanup_policy="compact")


async def produce(topic, batches, transactional_id=None):
    entries = [{"index": 0, "records": each} for each in batches]
    values = {
        "transactional_id": transactional_id,
        "acks": 1,
        "timeout": datetime.timedelta(seconds=30),
        "topic_data": [{"name": topic.name, "partition_data": entries}],
    }
    return (await topic.wire.ask(ApiKey.PRODUCE, 9, values)).responses[0].partition_responses


async def check_limits(topic, monkeypatch):
    (many,) = await produce(topic, [repeated_record(2_000_000)])
    assert many.error_code is ErrorCode.message_too_large
    assert bounds.RECORDS_PER_BATCH.name in many.error_message

    repeated = await produce(topic, [raw_batch()] * (bounds.BATCHES_PER_PARTITION.most + 1))
    assert {each.error_code for each in repeated} == {ErrorCode.invalid_request}
    assert bounds.BATCHES_PER_PARTITION.name in repeated[0].error_message

    bound = replace(bounds.DECOMPRESSED_REQUEST, most=1_500_000)
    monkeypatch.setattr(f"{WORK}.DECOMPRESSED_REQUEST", bound)
    bomb = raw_batch(records_at(BASE_MS, value=bytes(1_000_000)), CompressionCodec.ZSTD)
    for first_offset, transactional_id in ((0, None), (2, "x")):
        answers = await produce(topic, [bomb] * 4, transactional_id)
        assert [each.base_offset for each in answers] == [first_offset, first_offset + 1, -1, -1]
        assert answers[-1].error_code is ErrorCode.request_timed_out
        assert bound.name in answers[-1].error_message


async def test_limits_of_a_compacted_topic(topic, monkeypatch):
    await check_limits(topic, monkeypatch)


async def test_limits_of_a_diskless_topic(tmp_path, cluster_metadata, monkeypatch):
    async with DisklessBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.open(1)
        await check_limits(
            await brokers.create(1, diskless_enable="true", diskless_mode="leader"), monkeypatch
        )


async def test_plain_diskless_batches_are_validated_in_runs(
    tmp_path, cluster_metadata, monkeypatch
):
    alone = Mock(wraps=admission.validate_client_batch_async)
    runs = Mock(wraps=admission.plain_headers)
    monkeypatch.setattr(admission, "validate_client_batch_async", alone)
    monkeypatch.setattr(admission, "plain_headers", runs)
    monkeypatch.setattr(handler, "_RUN_BATCHES", 40)
    async with DisklessBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.open(1)
        topic, plain = (
            await brokers.create(1, diskless_enable="true", diskless_mode="leader"),
            raw_batch(),
        )
        answers = await produce(topic, [plain] * 100)
        assert [answer.base_offset for answer in answers] == list(range(0, 300, 3))
        assert (runs.call_count, alone.call_count) == (3, 0)

        compressed = raw_batch(records_at(BASE_MS), CompressionCodec.ZSTD)
        answers = await produce(topic, [plain, compressed, plain[:-1] + b"x", plain])
        assert [answer.base_offset for answer in answers] == [300, 303, -1, 304]
        assert answers[2].error_code is ErrorCode.corrupt_message


async def test_refused_batches_use_up_the_cpu_time_too(topic, monkeypatch):
    monkeypatch.setattr(f"{WORK}.VALIDATION_TIME", replace(bounds.VALIDATION_TIME, most=0))
    first, second = await produce(topic, [repeated_record(1_000_000), raw_batch()])
    assert bounds.RENUMBERED_RECORDS.name in first.error_message
    assert bounds.VALIDATION_TIME.name in second.error_message
    assert (await topic.produce(raw_batch())).base_offset == 0


async def test_a_response_names_a_thousand_invalid_records_and_then_one_per_batch(topic):
    answers = await produce(topic, [raw_batch(records_at(*[BASE_MS] * 600, key=None))] * 3)
    assert [len(each.record_errors) for each in answers] == [600, 400, 1]


@pytest.mark.parametrize("transactional_id", [None, "x"])
async def test_a_long_request_lets_others_run_and_keeps_its_order(
    broker, topic, monkeypatch, transactional_id
):
    monkeypatch.setattr(f"{WORK}._TURN_S", -1)
    log, seen = broker.services.partitions.get("t", 0).log, set()
    request = asyncio.create_task(produce(topic, [raw_batch()] * 20, transactional_id))
    while not request.done():
        seen.add(log.log_end_offset)
        await asyncio.sleep(0)
    assert [each.base_offset for each in request.result()] == list(range(0, 60, 3))
    assert len(seen) > 10
