"""Transactions on diskless topics."""

import asyncio
import copy
import threading
from dataclasses import replace
from functools import partial

import pytest
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.journal.placeholder import coordinates_of, is_placeholder
from confluent_kafka import Producer
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import in_thread
from fixtures.clients.wire_topic import WireTopic
from fixtures.clients.wire_transactions import WireProducer, id_coordinated_by, read_committed
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode


@pytest.fixture
async def cluster(tmp_path):
    async with DisklessBrokers(tmp_path) as brokers:
        await brokers.open()
        yield brokers


@pytest.mark.parametrize("protocol", [1, 2])
async def test_a_transaction_spans_both_topic_kinds_and_a_mode_switch(cluster, protocol):
    """DL-44, DL-45, DL-46, DL-48, DL-50: broker 1 leads, 2 coordinates and 3 uploads."""
    topic = await cluster.create(1, 2, diskless_enable="true")
    await WireTopic.create(topic.wire, "classic", replicas=(3,))
    producer = WireProducer(cluster.nodes[1].port("PLAINTEXT"), id_coordinated_by(2), protocol)
    uploader = cluster.nodes[3].port("PLAINTEXT")
    assert not await producer.init()
    for value, commit in ((b"aborted", False), (b"committed", True)):
        await producer.send("t", value, via=uploader)
        await producer.send("classic", value)
        for mode in ("false", "true"):
            await cluster.alter("diskless.enable", mode)
            await producer.send("t", value)
        late = copy.deepcopy(producer)
        assert not await producer.end(commit=commit)
        await producer.until_state("CompleteCommit" if commit else "CompleteAbort")
    refusal = {1: ErrorCode.invalid_txn_state, 2: ErrorCode.invalid_producer_epoch}[protocol]
    assert await late.produce("t", b"late", via=uploader) is refusal

    kinds = [
        "WAL" if is_placeholder(each) else "marker" if each.is_control else "inline"
        for each in iter_batches(cluster.log_bytes(2))
    ]
    assert kinds == ["WAL", "inline", "WAL", "marker"] * 2
    assert await read_committed(bootstrap(cluster.nodes[1]), "t") == [b"committed"] * 3
    assert await read_committed(bootstrap(cluster.nodes[1]), "classic") == [b"committed"]


async def test_switches_under_transactional_and_idempotent_load_leave_one_gapless_log(cluster):
    """DL-50: both producers move between the leader and the replica of their zone."""
    await cluster.create(1, 2)
    address, stopping = bootstrap(cluster.nodes[1]), threading.Event()
    settings = {
        "bootstrap.servers": address,
        "client.id": "diskless_az=z2",
        "enable.idempotence": True,
        "batch.num.messages": 1,
        "topic.metadata.refresh.interval.ms": 200,
        "metadata.max.age.ms": 60_000,
    }

    def write():
        plain, transactional = Producer(settings), Producer({**settings, "transactional.id": "a"})
        transactional.init_transactions(60)
        expected, number = [], 0
        while not stopping.is_set():
            commit = number % 3 != 1
            transactional.begin_transaction()
            for _ in range(4):
                plain.produce("t", b"p%d" % number)
                transactional.produce("t", b"t%d" % number)
                expected += [b"p%d" % number] + [b"t%d" % number] * commit
                number += 1
            assert transactional.flush(60) == 0
            (transactional.commit_transaction if commit else transactional.abort_transaction)(60)
        assert plain.flush(60) == 0
        return expected

    def both_have_written(offset, is_diskless):
        producers = {
            each.producer_id
            for each in iter_batches(cluster.log_bytes(1))
            if each.base_offset >= offset
            and not each.is_control
            and is_placeholder(each) == is_diskless
            and (not is_diskless or coordinates_of(each).file.broker_id == 2)
        }
        return len(producers) == 2 or writing.done()

    log, writing = cluster.log(1), asyncio.create_task(in_thread(write))
    try:
        for mode in ("false", "true", "false", "true"):
            await cluster.alter("diskless.enable", mode)
            await eventually(partial(both_have_written, log.log_end_offset, mode == "true"))
    finally:
        stopping.set()
        expected = await writing
    await eventually(lambda: log.last_stable_offset == log.log_end_offset)
    by_producer = partial(sorted, key=lambda value: value[0])
    assert by_producer(await read_committed(address, "t")) == by_producer(expected)
    offsets = [each.base_offset for each in iter_batches(cluster.log_bytes(2))]
    assert offsets == list(range(log.log_end_offset))


async def test_an_open_transaction_holds_back_tiering_until_it_times_out(cluster):
    """DL-40, DL-47"""
    await cluster.create(1, 2, diskless_enable="true", segment_ms="1", local_retention_bytes="0")
    node, log = cluster.nodes[1], cluster.log(1)
    steady, stuck = (
        WireProducer(node.port("PLAINTEXT"), id_coordinated_by(each)) for each in (2, 1)
    )

    async def commit(value):
        await steady.send("t", value)
        assert not await steady.end(commit=True)
        await steady.until_state("CompleteCommit")
        await log.roll_active()

    for producer in (steady, stuck):
        assert not await producer.init()
    await commit(b"before")
    await stuck.send("t", b"aborted")
    await commit(b"after")
    await cluster.fence()
    await eventually(lambda: log.local_log_start_offset == 2)
    assert await read_committed(bootstrap(node), "t") == [b"before"]
    assert (log.last_stable_offset, log.highest_offset_in_remote_storage) == (2, 1)

    stored = cluster.metadata.transactions
    await stored.put(replace(await stored.get(stuck.transactional_id), started_ms=0))
    await node.services.transactions.coordinator.sweep()
    await eventually(lambda: log.local_log_start_offset >= 5)
    assert await read_committed(bootstrap(node), "t") == [b"before", b"after"]
