"""The simulation's stand-in for Apache Kafka makes the calls that a real Kafka with the plugin makes."""

import asyncio
import itertools
import json
from contextlib import AsyncExitStack, ExitStack

import pytest
from confluent_kafka import Producer
from fixtures.apache_kafka import replicas
from fixtures.apache_kafka.cluster import (
    SETTLE_S,
    KafkaTopic,
    kafka_stack_settings,
    running_kafka,
    tiered_configs,
)
from fixtures.apache_kafka.recorder import Recorder
from fixtures.polling import eventually
from simulation.kafka.stand_in.broker import Broker
from simulation.kafka.stand_in.controller import BROKER_IDS, Controller
from simulation.kafka.stand_in.log import now_ms

pytestmark = [pytest.mark.wide, pytest.mark.alone, pytest.mark.timeout(600)]

NAME, HOUR_MS = "orders", 3_600_000
ROWS = [(b"key", b"value")] * 3
CONFIGS = tiered_configs() | {"local.retention.bytes": "-2"}
ROUTINE = ("ReportKafkaBroker", "ReportKafkaBrokerUnchanged", "ClaimKafkaTopics", "WatchSegments")
"""Timers decide the number and order of these calls."""
UNORDERED = (*ROUTINE, "GetHighestOffsetForEpoch")
"""The plugin's threads ask that question after tiering was off. It changes nothing, and the
stand-in does not ask it.
"""
ARBITRARY = ("event_timestamp_ms", "custom_metadata", "topic_id", "cluster_id", "kafka_version")
"""Only the presence of these fields is compared."""


class RealKafka:
    def __init__(self, suite):
        self._topic = topic = KafkaTopic(suite, NAME, 1)
        self.delete_records, self.delete, self.alter = (
            topic.delete_records,
            topic.delete,
            topic.alter,
        )

    async def create(self):
        await self._topic.create_on(CONFIGS, [BROKER_IDS])

    async def write_segment(self, timestamp_ms):
        def write():
            batching = {"linger.ms": 60_000, "batch.num.messages": len(ROWS)}
            producer = Producer({"bootstrap.servers": self._topic.suite.bootstrap, **batching})
            producer.list_topics(NAME, SETTLE_S)
            for key, value in ROWS:
                producer.produce(NAME, value, key, partition=0, timestamp=timestamp_ms)
            assert producer.poll(SETTLE_S)
            assert not producer.flush(SETTLE_S)

        await asyncio.to_thread(write)

    async def elect(self, broker_id):
        await replicas.reassign(self._topic, {0: sorted(BROKER_IDS, key=broker_id.__ne__)})
        await replicas.lead(self._topic, broker_id)


class StandIn:
    def __init__(self, controller):
        self._controller = controller

    async def create(self):
        [self._log] = self._controller.create(NAME, CONFIGS, BROKER_IDS[:1]).partitions

    async def write_segment(self, timestamp_ms):
        self._log.roll()
        self._log.append(ROWS, timestamp_ms)

    async def elect(self, broker_id):
        self._log.elect(broker_id)

    async def delete_records(self, offset):
        self._log.raise_start(offset)

    async def alter(self, **configs):
        named = {key.replace("_", "."): value for key, value in configs.items()}
        self._controller.alter(self._log.topic, named)

    async def delete(self):
        self._controller.delete(self._log.topic)


def last_reports(requests):
    reports = (fields["report"] for name, fields in requests if name == "ReportKafkaBroker")
    return {str(each["broker_id"]): each for each in reports}


async def play(kafka, requests, began_ms):
    """Takes a topic through its life, and returns the requests of each step."""
    steps = {}

    async def end_step(name):
        """Waits until each broker has had nothing new to report since the last other call."""
        first = len(requests)

        def is_quiet():
            calls = (each for each in requests[first:][::-1] if each[0] != "WatchSegments")
            last = itertools.takewhile(lambda each: each[0].endswith("Unchanged"), calls)
            ids = [fields["broker_id"] for _, fields in last]
            return all(ids.count(each) > 1 for each in BROKER_IDS)

        await eventually(is_quiet, timeout_s=SETTLE_S, interval_s=0.2)
        steps[name] = requests[:]
        requests.clear()

    requests.clear()
    await kafka.create()
    for timestamp_ms in (began_ms - 2 * HOUR_MS, *range(began_ms, began_ms + 4)):
        await kafka.write_segment(timestamp_ms)
    await end_step("copy")
    await kafka.alter(retention_ms=str(HOUR_MS))
    await end_step("retention")
    await kafka.delete_records(7)
    await end_step("DeleteRecords")
    await kafka.elect(2)
    for timestamp_ms in (began_ms + 4, began_ms + 5):
        await kafka.write_segment(timestamp_ms)
    await end_step("change of leader")
    await kafka.alter(remote_storage_enable="false", remote_log_delete_on_disable="true")
    await end_step("tiering off")
    await kafka.alter(remote_storage_enable="true")
    await end_step("tiering on")
    await kafka.delete()
    await end_step("deletion")
    return steps


def comparable(value, numbers, key=""):
    """Returns a request without its arbitrary values. Segments are numbered as they first appear."""
    if isinstance(value, dict):
        return {name: comparable(each, numbers, name) for name, each in value.items()}
    if isinstance(value, list):
        return [comparable(each, numbers, key) for each in value]
    if key in ("id", "segment_ids"):
        return numbers.setdefault(value, len(numbers))
    return "any" if key in ARBITRARY else value


def summary(steps):
    """Returns, for each step, the calls about segments in their order, and the last report of each broker."""
    numbers, found = {}, {}
    for step, requests in steps.items():
        calls = [(name, comparable(e, numbers)) for name, e in requests if name not in UNORDERED]
        ordered = []
        for name, run in itertools.groupby(calls, lambda each: each[0]):
            alike = list(run)
            if name == "DeleteLogSegmentData":  # The plugin makes these calls at once.
                alike.sort(key=json.dumps)
            ordered += alike
        for name, fields in ordered:
            if name == "RecordSegmentDeletions" and fields["state"].endswith("FINISHED"):
                fields["segment_ids"].sort()
        found[step] = ordered, comparable(last_reports(requests), numbers)
    return found


async def test_the_stand_in_makes_the_calls_of_kafka(kafka_installation, kafka_plugin, tmp_path):
    requests, began_ms = [], now_ms()
    async with AsyncExitStack() as stack:
        metadata = await stack.enter_async_context(Recorder(requests).listening())
        storage = await stack.enter_async_context(Recorder(requests).listening())
        settings = kafka_stack_settings(
            *(tmp_path, kafka_installation, kafka_plugin, len(BROKER_IDS)),
            rlmm_config_aquifer_metadata_endpoints=metadata.address,
            rsm_config_aquifer_storage_endpoints=storage.address,
        )
        stack.push_async_callback(asyncio.to_thread, (processes := ExitStack()).close)
        suite = await asyncio.to_thread(processes.enter_context, running_kafka(settings))
        metadata.connect(suite.stack.address("metadata"))
        storage.connect(suite.stack.address("storage"))

        own_requests, addresses, controller = [], {}, Controller()
        for service in ("metadata", "storage"):
            recorder = await stack.enter_async_context(Recorder(own_requests).listening())
            recorder.connect(suite.stack.address(service))
            addresses[service] = recorder.address
        for broker_id in BROKER_IDS:
            await stack.enter_async_context(Broker(controller, broker_id, **addresses).running())
        real, own = await asyncio.gather(
            play(RealKafka(suite), requests, began_ms),
            play(StandIn(controller), own_requests, began_ms),
        )

    (tmp_path / "requests.json").write_text(json.dumps({"kafka": real, "stand-in": own}))
    for steps in (real, own):
        assert {name for each in steps.values() for name, _ in each} > set(ROUTINE)
    expected, found = summary(real), summary(own)
    for step, (calls, reports) in expected.items():
        assert calls, step
        assert reports, step
        assert found[step] == (calls, reports), step
