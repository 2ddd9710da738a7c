"""Transactions on diskless topics."""

import copy
from dataclasses import replace

import pytest
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.journal.placeholder import is_placeholder
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.node import bootstrap
from fixtures.clients.wire_topic import WireTopic
from fixtures.clients.wire_transactions import WireProducer, id_coordinated_by, read_committed
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode


@pytest.fixture
async def cluster(tmp_path, cluster_metadata):
    async with DisklessBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.open()
        yield brokers


@pytest.mark.parametrize("protocol", [1, 2])
async def test_a_transaction_spans_both_topic_kinds_and_a_mode_switch(cluster, protocol):
    """DL-44, DL-45, DL-46, DL-48, DL-50: broker 1 leads, 2 coordinates and 3 uploads."""
    topic = await cluster.create(1, 2, diskless_enable="true", diskless_mode="leader")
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


async def test_an_open_transaction_holds_back_tiering_until_it_times_out(cluster):
    """DL-40, DL-47"""
    await cluster.create(
        1,
        2,
        diskless_enable="true",
        diskless_mode="leader",
        segment_ms="1",
        local_retention_bytes="0",
    )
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
