"""Produce requests and transactions on coordinated topics, over the wire.

Each test starts all services, so it covers several cases.
"""

import asyncio
import copy
import time
import uuid
from collections import Counter
from contextlib import ExitStack
from datetime import timedelta
from functools import partial
from types import SimpleNamespace

import pytest
from aquifer_broker.cluster.topic_kind import Sequencer
from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.buffer import Room
from aquifer_broker.diskless.coordinated import committer
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.transactions.coordinated_markers import Journal
from aquifer_broker.transactions.coordinator_client import CoordinatorClient as TransactionClient
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_coordinator.domain import sequencer
from aquifer_core.errors import UnavailableError
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_standalone.kafka.tools import KafkaTools
from fixtures.apache_kafka.differential import Probe
from fixtures.broker.logs import client_batch
from fixtures.broker.tracing import trace_brokers
from fixtures.clients.kafka_quotas import set_quota
from fixtures.clients.wire_topic import WireTopic
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}


@pytest.fixture
async def cluster(coordinated_cluster, monkeypatch):
    """With the coordinated topic `t`, and `probes` by broker id.

    A stalled machine is no outage, and no file gets too old.
    """
    advance = sequencer.Sequencer.advance
    monkeypatch.setattr(
        sequencer.Sequencer, "advance", lambda self, epoch, _: advance(self, epoch, -1)
    )
    monkeypatch.setattr(committer, "_PATIENCE_S", 600)
    monkeypatch.setattr(committer, "_GAP_WAIT_S", 0.1)
    cluster = coordinated_cluster
    cluster.probes = {key: Probe(node.port("PLAINTEXT"), "") for key, node in cluster.nodes.items()}
    await create(cluster, "t", COORDINATED)
    return cluster


async def create(cluster, name, configs):
    async with KafkaWire(cluster.any.port("PLAINTEXT")) as wire:
        await WireTopic.create(wire, name, **configs)
    await eventually(
        lambda: (
            all(node.view.topic(name) for node in cluster.nodes.values()) and home(cluster, name)
        )
    )


def home(cluster, topic="t"):
    node = cluster.nodes[cluster.any.view.topic(topic).partition(0).leader]
    return node if node.services.partitions.get(topic, 0).is_leader else None


def leader(cluster, topic="t"):
    return Probe(home(cluster, topic).port("PLAINTEXT"), "")


def batch(value=b"value", sequence=None, producer_id=7, epoch=0, **options):
    if sequence is not None:
        options |= {"producer_id": producer_id, "epoch": epoch, "sequence": sequence}
    return client_batch(value=value, timestamp_ms=int(time.time() * 1000), **options)


async def committed(cluster, topic="t"):
    """The values up to the last stable offset, once the home has caught up."""

    async def has_caught_up():
        return not isinstance(await producers(cluster, topic), ErrorCode)

    await eventually(has_caught_up)
    return await read_committed(cluster.bootstrap, topic)


async def producers(cluster, topic="t"):
    topics = [{"name": topic, "partition_indexes": [0]}]
    response = await leader(cluster, topic).ask(None, ApiKey.DESCRIBE_PRODUCERS, 0, topics=topics)
    result = response.topics[0].partitions[0]
    return result.error_code or result.active_producers


async def new_producer(cluster, key, protocol=1):
    producer = WireProducer(cluster.any.port("PLAINTEXT"), key, protocol)
    assert not await producer.init()
    return producer


async def finish(producer, *, commit):
    assert not await producer.end(commit=commit)
    await producer.until_state("CompleteCommit" if commit else "CompleteAbort")


def produce_request(producer, value, sequence):
    records = batch(value, sequence, producer.producer_id, producer.epoch, transactional=True)
    return {
        "transactional_id": producer.transactional_id,
        "acks": -1,
        "timeout": timedelta(seconds=50),
        "topic_data": [{"name": "t", "partition_data": [{"index": 0, "records": records}]}],
    }


async def next_code(wire):
    return (await wire.receive(ApiKey.PRODUCE, 12)).responses[0].partition_responses[0].error_code


async def test_a_producer_keeps_its_order_and_epoch_across_brokers(cluster, monkeypatch):
    """DL-57, DL-58"""
    one, two = cluster.probes.values()

    async def outcome(probe, records):
        result = await probe.produce(None, "t", records)
        return result.error_code or result.base_offset

    with monkeypatch.context() as patient:
        patient.setattr(committer, "_GAP_WAIT_S", 600)
        second = asyncio.create_task(outcome(two, batch(b"b", 1)))
        await eventually(cluster.wal_files)
        assert await outcome(one, batch(b"a", 0)) == 0
        assert await second == 1
    assert await outcome(one, batch(b"b", 1)) == 1
    assert await outcome(two, batch(b"gap", 5)) is ErrorCode.out_of_order_sequence_number
    assert await outcome(two, batch(b"c", 0, epoch=1)) == 2
    assert await outcome(one, batch(b"fenced", 2)) is ErrorCode.invalid_producer_epoch
    # An expired producer continues at any sequence, once it is clear that nothing comes before.
    assert await outcome(one, batch(b"d", 9, producer_id=8)) is ErrorCode.not_leader_or_follower
    assert await outcome(one, batch(b"d", 9, producer_id=8)) == 3

    assert await committed(cluster) == [b"a", b"b", b"c", b"d"]


@pytest.mark.wide
async def test_acks_timestamps_quotas_metrics_and_traces(cluster, monkeypatch):
    exporter, counted = trace_brokers(monkeypatch), Counter()
    monkeypatch.setattr(committer, "produced", lambda topic, size: counted.update({topic: size}))
    async with KafkaWire(cluster.any.port("PLAINTEXT")) as wire:
        topic = WireTopic(wire, "t", uuid.uuid4())
        await topic.produce(batch(b"0"), acks=0)
        assert (await topic.produce(batch(b"1"), acks=1)).base_offset == 1
        result = await topic.produce(batch(b"2"), acks=-1)
        assert (result.base_offset, result.log_start_offset, result.log_append_time) == (2, 0, None)
    assert await committed(cluster) == [b"0", b"1", b"2"]
    assert counted == {"t": 3 * len(batch(b"0"))}
    spans = {each.context.span_id: each for each in exporter.get_finished_spans()}
    put = spans[
        [each for each in spans.values() if each.name == "diskless/commit"][-1].parent.span_id
    ]
    assert (put.name, spans[put.parent.span_id].name) == ("diskless/put", "diskless/produce")

    await create(cluster, "stamped", {**COORDINATED, "message.timestamp.type": "LogAppendTime"})
    old = client_batch(timestamp_ms=1000, producer_id=7, epoch=0, sequence=0)
    first, repeated = [await each.produce(None, "stamped", old) for each in cluster.probes.values()]
    assert first.log_append_time == repeated.log_append_time
    assert await committed(cluster, "stamped") == [b"value"]
    [stored] = iter_batches((await leader(cluster, "stamped").fetch(None, "stamped")).records)
    assert stored.max_timestamp_ms == round(first.log_append_time.timestamp() * 1000) > 1000

    async with KafkaWire(cluster.any.port("PLAINTEXT")) as wire:
        await set_quota(wire, {"user": None}, producer_byte_rate=1000)
    data = [{"name": "t", "partition_data": [{"index": 0, "records": batch(bytes(20_000))}]}]

    async def is_throttled():
        return (await cluster.request(ApiKey.PRODUCE, 9, **request)).throttle_time

    request = {"acks": -1, "timeout": timedelta(seconds=50), "topic_data": data}
    await eventually(is_throttled)


@pytest.mark.wide
async def test_a_transaction_spans_all_kinds_of_topics_and_refuses_late_batches(cluster):
    """DL-59, DL-60"""
    await create(cluster, "classic", {})
    await create(cluster, "led", {"diskless.enable": "true", "diskless.mode": "leader"})
    refusals = {1: ErrorCode.invalid_txn_state, 2: ErrorCode.invalid_producer_epoch}
    for protocol, refusal in refusals.items():
        producer = await new_producer(cluster, f"v{protocol}", protocol)
        for value, commit in ((b"aborted", False), (b"%d" % protocol, True)):
            await producer.send("t", value, via=cluster.probes[1].port)
            for topic in ("classic", "led"):
                await producer.send(topic, value)
            late = copy.deepcopy(producer)
            await finish(producer, commit=commit)
            for probe in cluster.probes.values():
                assert await late.produce("t", b"late", via=probe.port) is refusal
    for topic in ("t", "classic", "led"):
        assert await committed(cluster, topic) == [b"1", b"2"]
    assert [each.current_txn_start_offset for each in await producers(cluster)] == [-1, -1]

    records = batch(b"x", 0, producer.producer_id, producer.epoch, transactional=True)
    for key in (None, "", "x" * 2000, "unknown", "v1"):
        codes = {
            (
                await leader(cluster, each).produce(None, each, records, transactional_id=key)
            ).error_code
            for each in ("t", "classic")
        }
        assert len(codes - {ErrorCode.none}) == len(codes) == 1, key

    # A client that adds partitions implicitly but keeps its epoch.
    for value in (b"3", b"4"):
        await producer.send("t", value)
        assert not await producer.end(commit=True, version=3)
        await producer.until_state("CompleteCommit")
    assert await committed(cluster) == [b"1", b"2", b"3", b"4"]


@pytest.mark.wide
async def test_no_batch_overtakes_one_that_failed_verification(cluster, monkeypatch):
    """DL-58, DL-59"""
    producer = await new_producer(cluster, "v1")
    assert await producer.produce("t", b"a") is ErrorCode.invalid_txn_state
    assert not await producer.add("t")
    ahead = copy.deepcopy(producer)
    ahead.sequences["t", ahead.producer_id, ahead.epoch] = 1
    assert await ahead.produce("t", b"b") is ErrorCode.out_of_order_sequence_number
    assert not await producer.produce("t", b"a")
    assert not await ahead.produce("t", b"b")
    await finish(producer, commit=True)

    producer, verify, failures = await new_producer(cluster, "v2", 2), TransactionClient.verify, []

    async def fail_after_upload(*arguments, **options):
        if not failures:
            return await verify(*arguments, **options)
        await eventually(lambda: set(cluster.wal_files()) - files)
        return failures.pop()

    monkeypatch.setattr(TransactionClient, "verify", fail_after_upload)
    first, second = produce_request(producer, b"c", 0), produce_request(producer, b"d", 1)
    async with KafkaWire(cluster.probes[1].port) as wire:
        for _ in range(2):
            files = set(cluster.wal_files())
            failures.append(ErrorCode.concurrent_transactions)
            monkeypatch.setattr(cluster.nodes[1].services.transactions.appender, "_added", {})
            for request in (first, second):
                await wire.send(ApiKey.PRODUCE, 12, request)
            assert await next_code(wire) is ErrorCode.not_enough_replicas
            assert (await next_code(wire)).retriable
        async with KafkaWire(cluster.probes[2].port) as other:
            await other.send(ApiKey.PRODUCE, 12, second)
            assert await next_code(other) is ErrorCode.out_of_order_sequence_number
        for request in (first, second):
            await wire.send(ApiKey.PRODUCE, 12, request)
        assert [await next_code(wire) for _ in range(2)] == [ErrorCode.none] * 2
    await finish(producer, commit=True)
    assert await committed(cluster) == [b"a", b"b", b"c", b"d"]


@pytest.mark.wide
async def test_a_delayed_marker_does_not_end_the_next_transaction(cluster, monkeypatch):
    """DL-60: in protocol version 1 both have the same producer epoch."""
    delayed = []

    def delay_first(send):
        async def end_transaction(*request):
            if delayed:
                return await send(*request)
            delayed.append(lambda: send(*request))
            raise UnavailableError("no response")

        return end_transaction

    for node in cluster.nodes.values():
        markers = node.services.transactions.markers.coordinated
        store, mirror, send = markers._journal()
        monkeypatch.setattr(markers, "_journal", partial(Journal, store, mirror, delay_first(send)))
    producer = await new_producer(cluster, "x")
    await producer.send("t", b"committed")
    await finish(producer, commit=True)
    await producer.send("t", b"aborted")

    [result] = await delayed[0]()

    assert result.error_code == ErrorCode.transaction_coordinator_fenced
    await finish(producer, commit=False)
    assert await committed(cluster) == [b"committed"]


@pytest.mark.wide
async def test_an_outage_causes_retriable_errors_and_neither_uploads_nor_duplicates(
    cluster, monkeypatch
):
    await create(cluster, "led", {"diskless.enable": "true", "diskless.mode": "leader"})
    probe, commit, stopped = cluster.probes[1], CoordinatorClient.commit, asyncio.Event()

    async def lose_response(client, commits, *more):
        results = await commit(client, commits, *more)
        if commits and not stopped.is_set():
            await cluster.stop_coordinator()
            stopped.set()
            raise UnavailableError("no response")
        return results

    monkeypatch.setattr(CoordinatorClient, "commit", lose_response)
    in_doubt = asyncio.create_task(probe.produce(None, "t", batch(b"once")))
    sender = (
        cluster.nodes[1]
        .services.wal_writers[Sequencer.BATCH_COORDINATOR]
        ._committer.of(0)
        .committer
    )
    await eventually(lambda: sender.is_failing)
    held = asyncio.create_task(probe.produce(None, "t", batch(b"held", 0, producer_id=8)))
    await eventually(lambda: len(sender._pending) == 2)
    monkeypatch.setattr(committer, "_PATIENCE_S", 0)
    assert (await probe.produce(None, "t", batch(b"no", 0))).error_code.retriable
    files = set(cluster.wal_files())
    refused = await probe.produce(None, "t", batch(b"no"))
    assert refused.error_code is ErrorCode.not_leader_or_follower
    assert set(cluster.wal_files()) <= files
    assert not (await probe.produce(None, "led", batch())).error_code

    monkeypatch.setattr(committer, "_PATIENCE_S", 600)
    await cluster.start_coordinator()

    assert (await in_doubt).base_offset == 0
    assert (await held).base_offset == 1
    assert await committed(cluster) == [b"once", b"held"]


@pytest.mark.wide
@pytest.mark.timeout(300)
async def test_only_a_transaction_without_a_coordinator_hangs_and_kafkas_tool_aborts_it(
    cluster, kafka_installation
):
    """DL-60, DL-61"""
    node, producer = home(cluster), await new_producer(cluster, "x")

    async def hanging():
        for _ in range(2):
            await node.services.transactions.hanging.check()
        return [each.start_offset for each in node.services.transactions.hanging.found]

    await producer.send("t", b"hangs")
    await cluster.probes[1].produce(None, "t", batch(b"plain"))
    assert await committed(cluster) == []
    assert await hanging() == []
    await cluster.stop_coordinator()
    await cluster.sql("DELETE FROM transaction_log RETURNING 1")
    # The marker could be in the journal.
    assert await hanging() == []
    await cluster.start_coordinator()
    assert await eventually(hanging) == [0]

    arguments = ("abort", "--topic=t", "--partition=0", "--start-offset=0")
    tools = KafkaTools(kafka_installation, cluster.bootstrap)
    await tools.run("org.apache.kafka.tools.TransactionsCommand", *arguments)

    assert await committed(cluster) == [b"plain"]
    assert await hanging() == []


@pytest.mark.wide
async def test_the_buffer_gauge_counts_both_kinds_of_topics(cluster, monkeypatch):
    values, services = [], cluster.any.services
    monkeypatch.setattr(telemetry, "BUFFER_BYTES", SimpleNamespace(set=values.append))
    with ExitStack() as held:
        for kind, size_bytes in ((Sequencer.LEADER, 1000), (Sequencer.BATCH_COORDINATOR, 20)):
            buffer, room = services.wal_writers[kind].buffer, Room(size_bytes, 0)
            assert buffer.try_acquire(room)
            held.callback(buffer.give_back, room)
        await eventually(lambda: 1020 in values)
