"""Fetch and ShareFetch wait for `min_bytes` only if the logs have less, and get past empty batches."""

import asyncio

import pytest
from aquifer_broker.handlers.fetch.read import FetchPass
from aquifer_broker.log.compaction.compactor import CleanerSettings
from aquifer_broker.log.values import AppendOrigin
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.formats.batches.records import Record, encode_batch
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.empty_batches import offsets_of, replicate
from fixtures.broker.group_requests import heartbeat, set_configs
from fixtures.broker.logs import NOW_MS, client_batch, end_marker
from fixtures.clients.long_polls import answered, long_fetch, long_share_fetch, waiting
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually

BATCH = client_batch(value=bytes(20_000))
SIZE = len(BATCH)
both_kinds = pytest.mark.parametrize("diskless", ["false", "true"], ids=["classic", "diskless"])


@pytest.fixture
async def cluster(tmp_path, cluster_metadata, request):
    async with DisklessBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.open(getattr(request, "param", 1))
        yield brokers


async def fill(topic, batches):
    for _ in range(batches):
        assert not (await topic.produce(BATCH)).error_code


async def fetch(topic, offset, min_bytes, **limits):
    [records] = await long_fetch(topic.wire, {"t": offset}, min_bytes, **limits)
    return offsets_of(records)


async def second_topic(cluster, wire):
    topic = await WireTopic.create(wire, "u", retention_ms="-1")
    await eventually(lambda: cluster.nodes[1].services.partitions.get("u", 0).is_leader)
    return topic


async def share_group(wire, **configs):
    await wire.ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, heartbeat("g", "m", "t", 0))
    changes = set_configs("g", share_auto_offset_reset="earliest", **configs)
    response = await wire.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, changes)
    assert not response.responses[0].error_code


async def share_fetch(cluster, member, topics, min_bytes, **limits):
    wire = (await cluster.connect(1)).wire
    ids = [each.topic_id for each in topics]
    return await long_share_fetch(wire, "g", member, ids, min_bytes, **limits)


@pytest.fixture
def reads(monkeypatch):
    """The targets that fetches have read."""
    targets = []

    async def counted(self, target, read=FetchPass.read):
        targets.append(target)
        return await read(self, target)

    monkeypatch.setattr(FetchPass, "read", counted)
    return targets


@both_kinds
@pytest.mark.parametrize("cluster", [2], indirect=True)
async def test_a_read_that_was_cut_short_does_not_wait(cluster, diskless):
    leader = await cluster.create(1, 2, diskless_enable=diskless, diskless_mode="leader")
    await fill(leader, 4)
    await eventually(lambda: cluster.log(2).high_watermark == 4)
    for node_id in (1, 2):
        await cluster.log(node_id).roll_active()
    await fill(leader, 1)
    await eventually(lambda: cluster.log(2).high_watermark == 5)
    for topic in (leader, await cluster.connect(2)):
        for isolation in (0, 1):
            assert await answered(fetch(topic, 3, 100 * SIZE, isolation=isolation)) == [3]


@both_kinds
async def test_a_limit_between_two_batches_does_not_make_a_fetch_wait(cluster, diskless):
    topic = await cluster.create(1, diskless_enable=diskless, diskless_mode="leader")
    await fill(topic, 4)
    await answered(fetch(topic, 0, 4 * SIZE))
    limit = 2 * SIZE + 100
    assert await answered(fetch(topic, 0, limit, partition_bytes=limit)) == [0, 1]
    assert await answered(fetch(topic, 0, 100 * SIZE, max_bytes=limit)) == [0, 1]


async def test_a_batch_that_does_not_fit_after_another_partition_counts(cluster):
    topic = await cluster.create(1)
    await (await second_topic(cluster, topic.wire)).produce(client_batch())
    await fill(topic, 1)
    for limit in ("max_bytes", "partition_bytes"):
        found = await answered(long_fetch(topic.wire, {"u": 0, "t": 0}, 1000, **{limit: 1000}))
        assert [offsets_of(each) for each in found] == [[0], []]


@both_kinds
async def test_a_short_log_waits_for_more_records_or_a_new_segment(cluster, diskless):
    producer = await cluster.create(1, diskless_enable=diskless, diskless_mode="leader")
    await fill(producer, 1)
    topic, limit = await cluster.connect(1), 2 * SIZE + 100
    task = await waiting(fetch(topic, 0, limit, partition_bytes=limit))
    await fill(producer, 1)
    await waiting(task)
    await fill(producer, 1)
    assert (await answered(task))[0] == 0

    task = await waiting(fetch(topic, 2, 100 * SIZE))
    await cluster.log(1).roll_active()
    await fill(producer, 1)
    assert await answered(task) == [2]


async def test_a_full_partition_waits_for_the_others_without_being_read_again(cluster, reads):
    topic = await cluster.create(1)
    other = await second_topic(cluster, topic.wire)
    await fill(topic, 3)
    wire = (await cluster.connect(1)).wire
    task = await waiting(long_fetch(wire, {"t": 0, "u": 0}, 3 * SIZE, partition_bytes=2 * SIZE))
    await eventually(lambda: len(reads) == 2)
    await fill(topic, 3)
    await waiting(task)
    assert len(reads) == 2
    await fill(other, 1)
    assert [offsets_of(each) for each in await answered(task)] == [[0, 1], [0]]


async def test_records_beyond_the_last_stable_offset_do_not_count(cluster):
    topic = await cluster.create(1)
    await fill(topic, 1)
    log = cluster.log(1)
    opened = client_batch(producer_id=1, epoch=0, sequence=0, transactional=True)
    await cluster.partition(1).append(opened, leader_epoch=0, require_min_isr=False)
    await log.roll_active()
    await fill(topic, 3)
    task = await waiting(fetch(topic, 0, 2 * SIZE, isolation=1))
    await cluster.partition(1).append(
        end_marker(1, 0, commit=True),
        leader_epoch=0,
        require_min_isr=False,
        origin=AppendOrigin.COORDINATOR,
    )
    assert await answered(task) == [0, 1]


async def test_cached_records_are_returned_when_the_download_of_the_rest_stalls(
    cluster, monkeypatch
):
    topic = await cluster.create(1, diskless_enable="true", diskless_mode="leader")
    await fill(topic, 1)
    assert await answered(fetch(topic, 0, 1)) == [0]
    source, resumed = cluster.log(1).diskless.source, asyncio.Event()

    async def stalled(*arguments, read=source._downloads._read):
        await resumed.wait()
        return await read(*arguments)

    monkeypatch.setattr(source._downloads, "_read", stalled)
    # As if another broker had uploaded them.
    monkeypatch.setattr(source._cache, "put", lambda *_: None)
    await fill(topic, 2)
    assert await answered(fetch(topic, 0, 3 * SIZE)) == [0]
    resumed.set()


async def test_a_topic_that_was_compacted_is_read_after_it_becomes_diskless_and_tiered(cluster):
    """Release 0.4.0 also emptied a log's last batch."""
    topic = await cluster.create(1)
    log = cluster.log(1)
    await replicate(log, "RRR")
    await log.roll_active()
    log.set_high_watermark(3)
    assert await answered(fetch(topic, 0, 1)) == [2]
    assert not await cluster.alter("diskless.mode", "leader")
    for key in ("remote.storage.enable", "diskless.enable"):
        assert not await cluster.alter(key, "true")
    await eventually(lambda: log.config.diskless_enable)
    await fill(topic, 1)
    assert (await topic.fetch(0, min_bytes=1, max_wait_ms=60_000)).records[61:] == BATCH[61:]

    await cluster.alter("local.retention.bytes", "0")
    await log.apply_local_retention()  # The segment may be tiered already.
    await eventually(lambda: log.local_log_start_offset >= 3)
    for is_local in (True, False):
        if not is_local:
            await cluster.alter("segment.ms", "1")
            await cluster.fence()
            await eventually(lambda: log.local_log_start_offset == 4)

        found = await eventually(lambda: answered(fetch(topic, 0, 100 * SIZE)))
        assert found == [3]


async def test_a_segment_that_compaction_left_without_batches_is_tiered_and_passed(cluster):
    topic = await cluster.create(
        1, cleanup_policy="compact", min_cleanable_dirty_ratio="0", delete_retention_ms="0"
    )
    log = cluster.log(1)
    tombstone, record = (
        encode_batch([Record(offset=0, timestamp_ms=NOW_MS, key=b"key", value=value)])
        for value in (None, b"new")
    )
    await topic.produce(tombstone)
    await log.roll_active()
    await topic.produce(record)

    async def is_removed():
        await log.compact(CleanerSettings())
        return log.size_bytes == len(record)

    await eventually(is_removed)
    assert await answered(fetch(topic, 0, 1)) == [1]
    await cluster.alter("cleanup.policy", "delete")
    await cluster.alter("remote.storage.enable", "true")
    await cluster.alter("local.retention.bytes", "0")
    await log.roll_active()
    await eventually(lambda: log.local_log_start_offset == 2)
    assert await eventually(lambda: answered(fetch(topic, 0, 1))) == [1]


@both_kinds
async def test_share_fetch_does_not_wait_with_a_backlog(cluster, diskless):
    topic = await cluster.create(1, diskless_enable=diskless, diskless_mode="leader")
    await share_group(topic.wire)
    await fill(topic, 5)
    assert await answered(share_fetch(cluster, "m", [topic], 5 * SIZE, max_records=1)) == [(0, 0)]
    await cluster.log(1).roll_active()
    task = await waiting(share_fetch(cluster, "n", [topic], 100 * SIZE))
    await fill(topic, 1)
    assert await answered(task) == [(1, 4)]


async def test_share_fetch_counts_records_beyond_the_lock_limit(cluster):
    topic = await cluster.create(1)
    await share_group(topic.wire, share_partition_max_record_locks="100")
    batch = client_batch(100, value=bytes(1000))
    for _ in range(4):
        await topic.produce(batch)
    assert await answered(share_fetch(cluster, "m", [topic], 4 * len(batch))) == [(0, 99)]


async def test_share_fetch_waits_for_min_bytes_of_all_partitions_despite_max_records(
    cluster, reads
):
    topic = await cluster.create(1)
    other = await second_topic(cluster, topic.wire)
    await share_group(topic.wire)
    await fill(topic, 1)
    await fill(other, 1)
    task = await waiting(share_fetch(cluster, "m", [topic, other], 3 * SIZE, max_records=1))
    await eventually(lambda: len(reads) >= 2)
    await waiting(task)
    assert len(reads) < 10
    await fill(other, 1)
    assert await answered(task) == [(0, 0)]


async def test_share_fetch_gets_past_empty_batches(broker):
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        topic = await WireTopic.create(wire, retention_ms="-1")
        await eventually(lambda: broker.services.partitions.get("t", 0).is_leader)
        await replicate(broker.services.partitions.get("t", 0).log, "R" * 150 + "|RC|R")
        await topic.produce(BATCH)
        await share_group(wire, share_partition_max_record_locks="100")
        found = await answered(long_share_fetch(wire, "g", "m", [topic.topic_id], 1))
        assert found == [(153, 153)]
