"""Uploads, commits and materialisation in virtual time."""

import asyncio
import inspect
import os
import shutil
from dataclasses import replace
from functools import wraps
from unittest.mock import Mock

import pytest
from aquifer_broker.cluster.topic_kind import Sequencer
from aquifer_broker.diskless.committer import ProduceOptions
from aquifer_broker.diskless.writer import WriteRequest
from aquifer_broker.log.values import AppendOrigin, FetchIsolation
from aquifer_broker.peers.messages import RequestKind
from aquifer_core.errors import CorruptDataError, CorruptRecordError, UnavailableError
from aquifer_core.formats.batches.record_batch import RecordBatch
from fixtures.broker.diskless_simulation import (
    STORE,
    alternate_brokers,
    now_s,
    numbered,
    simulate_diskless,
)
from fixtures.broker.logs import NOW_MS, client_batch, end_marker
from fixtures.broker.replication_simulation import METADATA
from kio.schema.errors import ErrorCode


def simulated(test):
    """Passes a simulated cluster as the first argument."""

    @wraps(test)
    def run(tmp_path, **parameters):
        simulate_diskless(tmp_path, lambda cluster: test(cluster, **parameters))

    first, *others = inspect.signature(test).parameters.values()
    run.__signature__ = inspect.Signature([first.replace(name="tmp_path"), *others])
    del run.__wrapped__
    return run


async def offsets(results):
    return [each.base_offset for each in await asyncio.gather(*results)]


@simulated
async def test_shared_file_needs_one_commit_request_and_one_read_per_leader(cluster):
    """DL-2, DL-5, DL-6, DL-10, DL-12, DL-21, DL-35."""
    await cluster.open(4)
    await cluster.elect(2, 1)
    await cluster.elect(2, 3)
    sent = [await cluster.send(3, client_batch(2), n % 4, connection=n) for n in range(8)]
    assert await offsets(sent) == [0] * 4 + [2] * 4
    assert len(cluster.store.files) == 1
    assert sorted(to for kind, to in cluster.messages if kind is RequestKind.COMMIT_BATCHES) == [
        1,
        2,
    ]
    await asyncio.sleep(4)
    reads = len(cluster.store.reads)
    assert 2 <= reads <= 4
    assert await cluster.values(1) == await cluster.values(3) == [b"value"] * 4
    assert len(cluster.store.reads) == reads


@simulated
async def test_tasks_timers_and_futures_do_not_grow_with_the_batches_of_a_request(
    cluster, monkeypatch
):
    await cluster.open(2)
    loop, writer = asyncio.get_running_loop(), cluster.brokers[3].diskless.writers[Sequencer.LEADER]
    names = ("create_task", "call_at", "create_future")
    makers = {name: Mock(wraps=getattr(loop, name)) for name in names}
    for name, maker in makers.items():
        monkeypatch.setattr(loop, name, maker)
    request = WriteRequest(connection=0, options=ProduceOptions(True, 9), deadline_s=now_s() + 30)
    batch = RecordBatch(client_batch())
    writes = [await writer.add(cluster.topic.id_of(n % 2), batch, request) for n in range(600)]
    await request.seal()
    assert [each.result.base_offset for each in writes] == [n // 2 for n in range(600)]
    assert sum(each.call_count for each in makers.values()) < 300


@pytest.mark.parametrize(("gap_s", "files"), [(0.01, 1), (0.2, 2)])
@simulated
async def test_due_file_waits_briefly_for_the_rest_of_a_request(cluster, gap_s, files):
    await cluster.open(2)
    request = WriteRequest(
        connection=0, options=ProduceOptions(True, 9), deadline_s=now_s() + 30, is_arriving=True
    )
    writer, batch = (
        cluster.brokers[3].diskless.writers[Sequencer.LEADER],
        RecordBatch(client_batch()),
    )
    await writer.add(cluster.topic.id_of(0), batch, request)
    await asyncio.sleep(gap_s)
    await writer.add(cluster.topic.id_of(1), batch, request)
    await request.seal()
    assert len(cluster.store.files) == files


@simulated
async def test_batch_that_waits_at_the_leader_delays_no_other_of_its_file(cluster):
    await cluster.open(2)
    early, other = await cluster.send(3, numbered(1)), await cluster.send(3, client_batch(), 1)
    assert (await other).base_offset == 0
    assert not early.done()
    assert await offsets([await cluster.send(2, numbered(0)), early]) == [0, 1]


@simulated
async def test_flush_of_one_partition_delays_no_other_of_its_file(cluster):
    await cluster.open(2, configs={"flush.messages": "1"})
    flushed = asyncio.Event()
    cluster.log(1, 0).flush = flushed.wait
    held, other = [await cluster.send(3, client_batch(), each) for each in (0, 1)]
    assert (await other).base_offset == 0
    assert not held.done()
    flushed.set()
    assert (await held).base_offset == 0


@simulated
async def test_files_close_when_idle_by_rate_and_by_size(cluster):
    """DL-2."""
    await cluster.open(diskless_wal_file_bytes="10000")
    await cluster.send(1, client_batch())
    await asyncio.sleep(0.05)
    assert len(cluster.store.files) == 1
    for _ in range(100):
        await cluster.send(1, client_batch())
        await asyncio.sleep(0.02)
    assert len(cluster.store.files) == 9
    await offsets([await cluster.send(1, client_batch(value=bytes(4000))) for _ in range(10)])
    assert len(cluster.store.files) == 14
    assert max(map(len, cluster.store.files.values())) <= 10_000


@simulated
async def test_file_keeps_filling_while_uploads_are_backlogged(cluster):
    await cluster.open(diskless_wal_buffer_bytes="100000")
    cluster.store.put_delays_s = [5, 1000]
    sent = []
    for size in (60_000, 10, 10, 10):
        sent.append(await cluster.send(1, client_batch(value=bytes(size))))
        await asyncio.sleep(1)
    assert await offsets(sent) == [0, 1, 2, 3]
    assert len(cluster.store.files) == 2


@simulated
async def test_commit_waits_for_the_log_of_a_new_partition(cluster):
    await cluster.start(1, 2)
    logs = cluster.brokers[1].logs

    async def open_slowly(*args, open_log=logs.open_log, **options):
        await asyncio.sleep(5)
        return await open_log(*args, **options)

    logs.open_log = open_slowly
    creating = cluster.spawn(
        cluster.create((1,), {"diskless.enable": "true", "diskless.mode": "leader"})
    )
    await asyncio.sleep(1)
    sent = [await cluster.send(2, client_batch(), timeout_s=6) for _ in range(2)]
    assert await offsets(sent) == [0, 1]
    await creating


@simulated
async def test_overtaking_upload_waits_for_its_predecessor_only(cluster):
    """DL-4, DL-14."""
    await cluster.open(diskless_wal_file_bytes="1")
    cluster.store.put_delays_s = [5, 0, 0, 1000]
    sent = [await cluster.send(2, client_batch(), connection=each) for each in "aab"]
    await asyncio.sleep(4)
    assert [each.done() for each in sent] == [False, False, True]
    assert await offsets(sent) == [1, 2, 0]


@simulated
async def test_repeat_of_a_stalled_upload_keeps_the_order_and_leaves_no_file(cluster):
    await cluster.open(diskless_wal_file_bytes="1", diskless_segment_ms="3000")
    buffer = cluster.brokers[2].diskless.writers[Sequencer.LEADER].buffer
    cluster.store.put_delays_s = [8]
    sent = [await cluster.send(2, client_batch(value=value)) for value in (b"a", b"b")]
    assert await offsets(sent) == [0, 1]
    assert (len(cluster.store.files), buffer.used > 0) == (2, True)
    await asyncio.sleep(8)
    assert (len(cluster.store.files), buffer.used) == (3, 0)
    await cluster.collect()
    cluster.check_files()
    await cluster.drain()
    assert await cluster.values(1) == [b"a", b"b"]


@simulated
async def test_a_repeat_is_committed_before_the_files_that_waited_for_it(cluster):
    """Otherwise the sequencer holds each of them back, and fails them after a second."""
    await cluster.open(diskless_wal_file_bytes="1")
    committer = cluster.brokers[2].diskless.writers[Sequencer.LEADER]._committer
    files = []

    def commit(batches, commit=committer.commit):
        files.extend(batch.coordinates.file for batch in batches)
        commit(batches)

    committer.commit = commit
    cluster.store.put_delays_s = [8]
    assert await offsets([await cluster.send(2, client_batch()) for _ in range(3)]) == [0, 1, 2]
    assert [file == file.repeat for file in files] == [True, False, False]


@simulated
async def test_failed_upload_fails_its_batches_and_their_successors(cluster):
    """DL-9, DL-54."""
    await cluster.open(diskless_wal_file_bytes="1")
    cluster.store.put_delays_s = [1000, 0, 0, 1000]
    sent = [
        await cluster.send(2, client_batch(value=each), connection=each)
        for each in (b"a", b"a", b"b")
    ]
    assert [(await each).error for each in sent] == [ErrorCode.kafka_storage_error] * 2 + [
        ErrorCode.none
    ]
    await cluster.collect()
    assert len(cluster.store.files) == 1
    assert await cluster.values(1) == [b"b"]


@simulated
async def test_stalled_store_bounds_the_buffer_and_acknowledges_nothing(cluster):
    """DL-4, DL-55."""
    await cluster.open(diskless_wal_buffer_bytes="50000")
    buffer, batch = (
        cluster.brokers[1].diskless.writers[Sequencer.LEADER].buffer,
        client_batch(value=bytes(10_000)),
    )
    cluster.held.add((1, STORE))
    writes = asyncio.gather(
        *(cluster.write(1, batch, connection=n, timeout_s=5) for n in range(30))
    )
    await asyncio.sleep(1)
    assert (buffer.waiting, buffer.used <= 50_000) == (26, True)
    assert all(each.error.retriable for each in await writes)
    cluster.held.clear()
    assert (await cluster.write(1, batch)).base_offset == 0
    await asyncio.sleep(1)
    assert buffer.used == 0


@simulated
async def test_producer_alternating_brokers_is_never_rejected(cluster):
    """DL-1, DL-14."""
    await alternate_brokers(cluster, 200)


@simulated
async def test_every_resend_of_a_file_finds_its_own_placeholder(cluster):
    """DL-15."""
    await cluster.open()
    cluster.dropped.add(RequestKind.COMMIT_RESULTS)
    sent = [await cluster.send(3, client_batch()) for _ in range(20)]
    await asyncio.sleep(1)
    cluster.dropped.clear()
    assert await offsets(sent) == list(range(20))


@simulated
async def test_producer_state_rules_apply(cluster):
    """DL-13. An unknown producer may start at any sequence, once it has retried."""
    await cluster.open()
    last = 2**31 - 1
    assert (await cluster.write(2, numbered(last))).error.retriable
    assert [(await cluster.write(2, numbered(n))).base_offset for n in (last, 0, 1, 0)] == [
        0,
        1,
        2,
        1,
    ]
    assert (await cluster.write(3, numbered(5))).error is ErrorCode.out_of_order_sequence_number
    await cluster.write(3, client_batch(producer_id=7, epoch=1, sequence=0))
    assert (await cluster.write(3, numbered(2))).error is ErrorCode.invalid_producer_epoch


@pytest.mark.parametrize("leader", [1, 2])
@simulated
async def test_resend_gets_the_original_offset_even_when_tiered(cluster, leader):
    """DL-15, DL-22."""
    await cluster.open(configs={"local.retention.bytes": "0"}, diskless_segment_ms="1")
    cluster.dropped.add(RequestKind.COMMIT_RESULTS)
    sent = [await cluster.send(3, client_batch()) for _ in range(2)]
    for _ in range(3):
        await asyncio.sleep(2)
        await cluster.tier()
    assert cluster.log(leader).diskless.released_offset == 2
    assert await cluster.log(leader).apply_local_retention() == 0
    await cluster.elect(leader)
    cluster.dropped.clear()
    assert await offsets(sent) == [0, 1]
    await cluster.drain()
    await asyncio.sleep(2)
    assert (cluster.log(leader).size_bytes, cluster.log(leader).log_end_offset) == (0, 2)


@simulated
async def test_leader_without_history_times_an_uncertain_resend_out(cluster):
    """DL-15."""
    await cluster.open(diskless_segment_ms="1")
    cluster.dropped.add(RequestKind.COMMIT_RESULTS)
    sent = await cluster.send(3, client_batch())
    await asyncio.sleep(3)
    await cluster.tier()
    cluster.log(1).serve_remotely_below(1)
    await cluster.crash(2, "disk")
    await cluster.start(2)
    await asyncio.sleep(5)
    await cluster.elect(2)
    cluster.dropped.clear()
    assert (await sent).error is ErrorCode.request_timed_out
    assert cluster.log(2).log_end_offset == 1


@simulated
async def test_stalled_partition_does_not_delay_another_of_the_same_leader(cluster):
    """DL-8, DL-11, DL-52."""
    await cluster.open(2)
    await cluster.metadata.reassign({("t", 1): (1, 2)})
    await asyncio.sleep(3)
    cluster.held |= {(3, 1), (1, METADATA)}
    started_s = now_s()
    stalled, healthy = [await cluster.send(2, client_batch(), each, timeout_s=5) for each in (0, 1)]
    assert (await healthy).base_offset == 0
    assert now_s() - started_s < 0.3
    assert (await cluster.write(2, client_batch(), acks_all=False)).base_offset == 1
    assert (await stalled).error is ErrorCode.request_timed_out
    await cluster.metadata.expire(2)
    await cluster.metadata.expire(3)
    await asyncio.sleep(1)
    assert (await cluster.write(1, client_batch())).error is ErrorCode.not_enough_replicas


@simulated
async def test_cache_is_bounded_and_rebuilt_by_a_replica_alone(cluster, monkeypatch):
    """DL-16, DL-17, DL-20, DL-31, DL-32, DL-42."""
    monkeypatch.setattr("aquifer_broker.diskless.reads.cache._MEMORY_BYTES", 0)
    await cluster.open(configs={"segment.bytes": "110000"}, diskless_cache_bytes="50000")
    values = [bytes([n]) * 10_000 for n in range(30)]
    for value in values:
        await cluster.write(1, client_batch(value=value))
    await asyncio.sleep(1)
    await cluster.crash(1)
    await cluster.crash(3)
    log, cache = cluster.log(2), cluster.brokers[2].diskless.cache
    assert (log.size_bytes, log.segment_count) == (30 * 112, 3)
    assert log.logical_bytes == log.size_between(0, 30) == 30 * len(client_batch(value=values[0]))
    for _ in range(2):
        assert await cluster.values(2) == values
        assert 0 < sum(each.stat().st_size for each in cache.directory.rglob("*.log")) <= 50_000
        shutil.rmtree(cache.directory)
        assert values[-1] in bytes((await log.read(29, 1)).records)


@pytest.mark.parametrize("damage", ["missing", "corrupt", "swapped"])
@simulated
async def test_damaged_range_is_an_error_and_is_never_skipped(cluster, damage):
    await cluster.open()
    for number in range(3):
        await cluster.write(1, numbered(number))
    await asyncio.sleep(1)
    files, log = cluster.store.files, cluster.log(2)
    file = sorted(files)[1]
    intact = files.pop(file)
    if damage != "missing":
        files[file] = numbered(2) if damage == "swapped" else intact[:-2] + b"x\0"
    assert len((await log.read(0, 1 << 20)).records) == len(intact)
    with pytest.raises(UnavailableError, match=f"offset 1 of .* {file}"):
        await log.read(1, 1 << 20)
    await log.roll_active()
    with pytest.raises(UnavailableError):
        await cluster.copy(log, log.rolled_segments()[0])
    files[file] = intact
    await asyncio.sleep(2)
    assert await cluster.values(2) == [b"0", b"1", b"2"]


@simulated
async def test_partitions_that_begin_together_roll_at_different_times(cluster):
    await cluster.open(5, diskless_segment_ms="40000")
    await offsets([await cluster.send(1, client_batch(), each) for each in range(5)])
    rolled = []
    for _ in range(8):
        await asyncio.sleep(5.3)
        rolled.append(sum(cluster.log(1, each).segment_count > 1 for each in range(5)))
    assert rolled == [0, 0, 0, 0, 1, 3, 4, 5]


@simulated
async def test_new_leader_tiers_the_rest_of_a_partly_released_segment(cluster):
    """DL-37, DL-38."""
    await cluster.open(diskless_segment_ms="20000")
    await cluster.write(1, numbered(0))
    await cluster.log(1).roll_active()
    await cluster.drain()
    await cluster.write(1, numbered(1))
    await cluster.elect(2)
    assert cluster.log(2).segment_count == 1
    await cluster.drain()
    assert await cluster.values(3) == [b"0", b"1"]


@simulated
async def test_file_age_is_bounded_despite_an_idle_partition(cluster):
    """DL-38. The bound is the roll interval, a second each for the roll and release checks, and two cycles."""
    await cluster.open(2, diskless_segment_ms="5000")
    await cluster.send(3, client_batch(), 1)
    created_s = {}
    for _ in range(30):
        cycle = asyncio.create_task(asyncio.sleep(1))
        await cluster.write(3, client_batch())
        await cluster.tier()
        await cluster.collect()
        for file in cluster.store.files:
            assert now_s() - created_s.setdefault(file, now_s()) <= 5 + 2 + 2
        await cycle
    assert len(created_s) >= 29


@simulated
async def test_recovered_replica_exports_what_a_classic_log_would(cluster):
    """DL-18, DL-33, DL-34, DL-36."""
    await cluster.open(configs={"index.interval.bytes": "500"})
    leader = cluster.brokers[1]
    classic = await leader.logs.open_log(
        replace(cluster.topic, name="classic").id_of(0), cluster.log(1).config
    )
    for number in range(20):
        batch = client_batch(
            value=bytes(20 * number),
            timestamp_ms=NOW_MS + number * 7 % 20,
            producer_id=7,
            epoch=0,
            sequence=number,
            transactional=True,
        )
        await cluster.write(3, batch)
        await classic.append(batch, leader_epoch=0)
        for log in (classic, cluster.log(1)) if number % 6 == 5 else ():
            await log.append(
                end_marker(7, 0, commit=number == 11),
                leader_epoch=0,
                origin=AppendOrigin.COORDINATOR,
            )
    await cluster.crash(2)
    await cluster.start(2)
    await asyncio.sleep(3)

    async def observe(log):
        read = await log.read(0, 1 << 20, isolation=FetchIsolation.TXN_COMMITTED)
        found = [await log.offset_for_timestamp(NOW_MS + each) for each in range(21)]
        await log.roll_active()
        async with log.segment_data(0) as data:
            exported = replace(
                data, log_segment=b"".join([each async for each in data.log_segment.chunks()])
            )
        return (
            read,
            found,
            exported,
            await log.max_timestamp(),
            log.rolled_segments(),
            log.active_producers(),
        )

    expected = await observe(classic)
    assert len(expected[0].aborted_transactions) == 2
    assert await observe(cluster.log(2)) == expected
    assert await observe(cluster.log(1)) == expected


@simulated
async def test_corrupt_placeholder_fails_reads_and_keeps_every_file(cluster):
    await cluster.open()
    for _ in range(3):
        await cluster.write(1, client_batch())
    log = cluster.log(1)
    segments = log._state.segments
    os.pwrite(segments.active.log_file.descriptor, b"\xff", 112 + 80)
    segments.summarize(segments.active)
    await cluster.write(1, client_batch())
    for offset in (1, 2):
        with pytest.raises(CorruptRecordError, match="position 112"):
            await log.read(offset, 1000)
    assert RecordBatch((await log.read(3, 1000)).records).base_offset == 3
    await cluster.collect()
    assert len(cluster.store.files) == 4


@simulated
async def test_corrupt_range_does_not_fail_its_neighbour_in_a_merged_read(cluster):
    """DL-52."""
    await cluster.open(2)
    await offsets([await cluster.send(1, client_batch(), each) for each in (0, 1)])
    await asyncio.sleep(1)

    async def read(file, position, size, intact=cluster.store.read):
        if position == 0:
            raise CorruptDataError("checksum mismatch")
        return await intact(file, position, size)

    cluster.store.read = read
    damaged, healthy = await asyncio.gather(
        cluster.values(2, 0), cluster.values(2, 1), return_exceptions=True
    )
    assert isinstance(damaged, UnavailableError)
    assert healthy == [b"value"]


@simulated
async def test_second_batch_never_overtakes_a_first_that_keeps_failing(cluster):
    await cluster.open()
    for _ in range(3):
        cluster.store.put_delays_s = [1000, 1000]
        for number in (0, 1):
            assert (await cluster.write(2, numbered(number))).error.retriable
    assert await offsets([await cluster.send(2, numbered(n)) for n in (0, 1)]) == [0, 1]
