"""Uploads and commits of leader-based diskless topics."""

import asyncio
import os
from unittest.mock import Mock, patch

from aquifer_broker.diskless.committer import ProduceOptions
from aquifer_broker.diskless.writer import WriteRequest
from aquifer_broker.peers.messages import RequestKind
from aquifer_core.formats.batches.record_batch import RecordBatch
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

from simulation.schedules.faults import METADATA, STORE
from simulation.schedules.stage import (
    LEADER_BASED,
    client_batch,
    now_s,
    numbered,
    offsets,
    schedule,
    schedules,
)


def _request(**fields):
    options = ProduceOptions(True, 9)
    return WriteRequest(connection=0, options=options, deadline_s=now_s() + 30, **fields)


@schedule
async def shared_file_needs_one_commit_request_and_one_read_per_leader(stage):
    """DL-2, DL-5, DL-6, DL-10, DL-12, DL-21, DL-35."""
    await stage.open(4)
    await stage.elect(2, 1)
    await stage.elect(2, 3)
    sent = [stage.send(3, client_batch(2), n % 4, connection=n) for n in range(8)]
    assert await offsets(sent) == [0] * 4 + [2] * 4
    assert len(stage.files) == 1
    assert sorted(
        to for kind, to in stage.faults.messages if kind is RequestKind.COMMIT_BATCHES
    ) == [
        1,
        2,
    ]
    await asyncio.sleep(4)
    reads = len(stage.faults.reads)
    assert 2 <= reads <= 4
    assert await stage.values(1) == await stage.values(3) == [b"value"] * 4
    assert len(stage.faults.reads) == reads


@schedule
async def tasks_timers_and_futures_do_not_grow_with_the_batches_of_a_request(stage):
    async def write():
        loop, writer = asyncio.get_running_loop(), stage.writer(3)
        names = ("create_task", "call_at", "create_future")
        makers = {name: Mock(wraps=getattr(loop, name)) for name in names}
        request, batch = _request(), RecordBatch(client_batch())
        with patch.multiple(loop, **makers):
            writes = [
                await writer.add(stage.topic.id_of(n % 2), batch, request) for n in range(600)
            ]
            await request.seal()
        assert [each.result.base_offset for each in writes] == [n // 2 for n in range(600)]
        assert sum(each.call_count for each in makers.values()) < 300

    await stage.open(2)
    await stage.inside(3, write())


@schedules((0.01, 1), (0.2, 2))
async def due_file_waits_briefly_for_the_rest_of_a_request(stage, gap_s, files):
    async def write():
        request, batch = _request(is_arriving=True), RecordBatch(client_batch())
        await stage.writer(3).add(stage.topic.id_of(0), batch, request)
        await asyncio.sleep(gap_s)
        await stage.writer(3).add(stage.topic.id_of(1), batch, request)
        await request.seal()

    await stage.open(2)
    await stage.inside(3, write())
    assert len(stage.files) == files


@schedule
async def batch_that_waits_at_the_leader_delays_no_other_of_its_file(stage):
    await stage.open(2)
    early, other = stage.send(3, numbered(1)), stage.send(3, client_batch(), 1)
    assert (await other).base_offset == 0
    assert not early.done()
    assert await offsets([stage.send(2, numbered(0)), early]) == [0, 1]


@schedule
async def flush_of_one_partition_delays_no_other_of_its_file(stage):
    await stage.open(2, configs={"flush.messages": "1"})
    flushed = asyncio.Event()
    stage.log(1, 0).flush = flushed.wait
    held, other = [stage.send(3, client_batch(), each) for each in (0, 1)]
    assert (await other).base_offset == 0
    assert not held.done()
    flushed.set()
    assert (await held).base_offset == 0


@schedule
async def files_close_when_idle_by_rate_and_by_size(stage):
    """DL-2."""
    await stage.open(diskless_wal_file_bytes="10000")
    stage.send(1, client_batch())
    await asyncio.sleep(0.05)
    assert len(stage.files) == 1
    for _ in range(100):
        stage.send(1, client_batch())
        await asyncio.sleep(0.02)
    assert len(stage.files) == 9
    await offsets([stage.send(1, client_batch(value=bytes(4000))) for _ in range(10)])
    assert len(stage.files) == 14
    assert max(map(len, stage.files.values())) <= 10_000


@schedule
async def file_keeps_filling_while_uploads_are_backlogged(stage):
    await stage.open(diskless_wal_buffer_bytes="100000")
    stage.faults.put_delays_s = [5, 1000]
    sent = []
    for size in (60_000, 10, 10, 10):
        sent.append(stage.send(1, client_batch(value=bytes(size))))
        await asyncio.sleep(1)
    assert await offsets(sent) == [0, 1, 2, 3]
    assert len(stage.files) == 2


@schedule
async def commit_waits_for_the_log_of_a_new_partition(stage):
    await stage.start_tiering()
    await stage.start(1, 2)
    logs = stage.services(1).logs
    opens_s = now_s() + 5

    async def open_slowly(*args, open_log=logs.open_log, **options):
        await asyncio.sleep(opens_s - now_s())
        return await open_log(*args, **options)

    logs.open_log = open_slowly
    creating = asyncio.create_task(stage.create((1,), LEADER_BASED))
    await asyncio.sleep(1)
    sent = [stage.send(2, client_batch(), timeout_s=6) for _ in range(2)]
    assert await offsets(sent) == [0, 1]
    await creating


@schedule
async def overtaking_upload_waits_for_its_predecessor_only(stage):
    """DL-4, DL-14."""
    await stage.open(diskless_wal_file_bytes="1")
    stage.faults.put_delays_s = [5, 0, 0, 1000]
    sent = [stage.send(2, client_batch(), connection=each) for each in "aab"]
    await asyncio.sleep(4)
    assert [each.done() for each in sent] == [False, False, True]
    assert await offsets(sent) == [1, 2, 0]


@schedule
async def repeat_of_a_stalled_upload_keeps_the_order_and_leaves_no_file(stage):
    await stage.open(diskless_wal_file_bytes="1", diskless_segment_ms="3000")
    buffer = stage.writer(2).buffer
    stage.faults.put_delays_s = [8]
    sent = [stage.send(2, client_batch(value=value)) for value in (b"a", b"b")]
    assert await offsets(sent) == [0, 1]
    assert (len(stage.files), buffer.used > 0) == (2, True)
    await asyncio.sleep(8)
    assert (len(stage.files), buffer.used) == (3, 0)
    await stage.collect()
    stage.check_files()
    await stage.drain()
    assert await stage.values(1) == [b"a", b"b"]


@schedule
async def a_repeat_is_committed_before_the_files_that_waited_for_it(stage):
    """Otherwise the sequencer holds each of them back, and fails them after a second."""
    await stage.open(diskless_wal_file_bytes="1")
    committer = stage.writer(2)._committer
    files = []

    def commit(batches, commit=committer.commit):
        files.extend(batch.coordinates.file for batch in batches)
        commit(batches)

    committer.commit = commit
    stage.faults.put_delays_s = [8]
    assert await offsets([stage.send(2, client_batch()) for _ in range(3)]) == [0, 1, 2]
    assert [file == file.repeat for file in files] == [True, False, False]


@schedule
async def failed_upload_fails_its_batches_and_their_successors(stage):
    """DL-9, DL-54."""
    await stage.open(diskless_wal_file_bytes="1")
    stage.faults.put_delays_s = [1000, 0, 0, 1000]
    sent = [stage.send(2, client_batch(value=each), connection=each) for each in (b"a", b"a", b"b")]
    assert [(await each).error for each in sent] == [ErrorCode.kafka_storage_error] * 2 + [
        ErrorCode.none
    ]
    await stage.collect()
    assert len(stage.files) == 1
    assert await stage.values(1) == [b"b"]


@schedule
async def stalled_store_bounds_the_buffer_and_acknowledges_nothing(stage):
    """DL-4, DL-55."""
    await stage.open(diskless_wal_buffer_bytes="50000")
    buffer, batch = (
        stage.writer(1).buffer,
        client_batch(value=bytes(10_000)),
    )
    stage.faults.held.add((1, STORE))
    writes = asyncio.gather(*(stage.send(1, batch, connection=n, timeout_s=5) for n in range(30)))
    await asyncio.sleep(1)
    assert (buffer.waiting, buffer.used <= 50_000) == (26, True)
    assert all(each.error.retriable for each in await writes)
    stage.faults.held.clear()
    assert (await stage.send(1, batch)).base_offset == 0
    await asyncio.sleep(1)
    assert buffer.used == 0


@schedule
async def producer_alternating_brokers_is_never_rejected(stage):
    """DL-1, DL-14. Five requests are in flight, each through the next broker."""
    await stage.open()
    batches, in_flight = int(os.environ.get("AQUIFER_SOAK_BATCHES", "200")), {}
    for number in range(batches + 5):
        if number >= 5:
            assert (await in_flight.pop(number - 5)).base_offset == number - 5
        if number < batches:
            in_flight[number] = stage.send(1 + number % 3, numbered(number))
    assert await stage.values(1) == [b"%d" % number for number in range(batches)]


@schedule
async def every_resend_of_a_file_finds_its_own_placeholder(stage):
    """DL-15."""
    await stage.open()
    stage.faults.dropped.add(RequestKind.COMMIT_RESULTS)
    sent = [stage.send(3, client_batch()) for _ in range(20)]
    await asyncio.sleep(1)
    stage.faults.dropped.clear()
    assert await offsets(sent) == list(range(20))


@schedule
async def producer_state_rules_apply(stage):
    """DL-13. An unknown producer may start at any sequence, once it has retried."""
    await stage.open()
    last = 2**31 - 1
    assert (await stage.send(2, numbered(last))).error.retriable
    assert [(await stage.send(2, numbered(n))).base_offset for n in (last, 0, 1, 0)] == [
        0,
        1,
        2,
        1,
    ]
    assert (await stage.send(3, numbered(5))).error is ErrorCode.out_of_order_sequence_number
    await stage.send(3, client_batch(producer_id=7, epoch=1, sequence=0))
    assert (await stage.send(3, numbered(2))).error is ErrorCode.invalid_producer_epoch


@schedules((1,), (2,))
async def resend_gets_the_original_offset_even_when_tiered(stage, leader):
    """DL-15, DL-22."""
    await stage.open(configs={"local.retention.bytes": "0"}, diskless_segment_ms="1")
    stage.faults.dropped.add(RequestKind.COMMIT_RESULTS)
    sent = [stage.send(3, client_batch()) for _ in range(2)]
    await eventually(lambda: stage.log(leader).diskless.released_offset == 2, timeout_s=20)
    assert await stage.inside(leader, stage.log(leader).apply_local_retention()) == 0
    await stage.elect(2)
    await stage.elect(leader)
    stage.faults.dropped.clear()
    assert await offsets(sent) == [0, 1]
    await stage.drain()
    await asyncio.sleep(2)
    assert (stage.log(leader).size_bytes, stage.log(leader).log_end_offset) == (0, 2)


@schedule
async def leader_without_history_times_an_uncertain_resend_out(stage):
    """DL-15."""
    await stage.open(diskless_segment_ms="1")
    stage.faults.dropped.add(RequestKind.COMMIT_RESULTS)
    sent = stage.send(3, client_batch())
    await eventually(stage.tiered_offsets, interval_s=0.5)
    stage.log(1).serve_remotely_below(1)
    stage.crash(2, loses_disk=True)
    await stage.expire(2)
    stage.faults.fenced.clear()
    await stage.start(2)
    await stage.until_isr(1, 2, 3)
    await stage.elect(2)
    stage.faults.dropped.clear()
    assert (await sent).error is ErrorCode.request_timed_out
    assert stage.log(2).log_end_offset == 1


@schedule
async def stalled_partition_does_not_delay_another_of_the_same_leader(stage):
    """DL-8, DL-11, DL-52."""
    await stage.open(2)
    await stage.metadata.reassign({("t", 1): (1, 2)})
    await asyncio.sleep(3)
    stage.faults.held |= {(3, 1), (1, METADATA)}
    started_s = now_s()
    stalled, healthy = [stage.send(2, client_batch(), each, timeout_s=5) for each in (0, 1)]
    assert (await healthy).base_offset == 0
    assert now_s() - started_s < 0.3
    assert (await stage.send(2, client_batch(), acks_all=False)).base_offset == 1
    assert (await stalled).error is ErrorCode.request_timed_out
    await stage.expire(2)
    await stage.expire(3)
    await asyncio.sleep(1)
    assert (await stage.send(1, client_batch())).error is ErrorCode.not_enough_replicas


@schedule
async def second_batch_never_overtakes_a_first_that_keeps_failing(stage):
    await stage.open()
    for _ in range(3):
        stage.faults.put_delays_s = [1000, 1000]
        for number in (0, 1):
            assert (await stage.send(2, numbered(number))).error.retriable
    assert await offsets([stage.send(2, numbered(n)) for n in (0, 1)]) == [0, 1]
