"""Reads, rolls and tiering of leader-based diskless topics."""

import asyncio
import os
import re
import shutil
import time
from dataclasses import replace

from aquifer_broker.diskless.reads import cache
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.values import AppendOrigin, FetchIsolation
from aquifer_broker.transactions.appender import VerifyingAppender
from aquifer_core.errors import (
    CorruptDataError,
    CorruptRecordError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.ids import KafkaUuid
from fixtures.broker.logs import end_marker

from simulation.schedules.stage import client_batch, now_s, numbered, offsets, schedule, schedules


async def _failure(work, error_type):
    """Returns the message of the error that the work must raise."""
    try:
        await work
    except error_type as error:
        return str(error)
    raise AssertionError(f"no {error_type.__name__} was raised")


async def _append_unverified(_appender, partition, records, *, leader_epoch, require_min_isr, **_):
    return await partition.append(
        records, leader_epoch=leader_epoch, require_min_isr=require_min_isr
    )


async def _roll_and_export(log):
    """Returns the first segment as the manager would get it."""
    await log.roll_active()
    async with log.segment_data(0) as data:
        chunks = [each async for each in data.log_segment.chunks()]
        return replace(data, log_segment=b"".join(chunks))


@schedule
async def cache_is_bounded_and_rebuilt_by_a_replica_alone(stage):
    """DL-16, DL-17, DL-20, DL-31, DL-32, DL-42."""
    cache._MEMORY_BYTES = 0
    await stage.open(configs={"segment.bytes": "110000"}, diskless_cache_bytes="50000")
    stage.cluster.kill("manager")
    values = [bytes([n]) * 10_000 for n in range(30)]
    for value in values:
        await stage.send(1, client_batch(value=value))
    await asyncio.sleep(1)
    stage.crash(1)
    stage.crash(3)
    log = stage.log(2)
    folder = log.directory.with_name("diskless.cache")
    assert (log.size_bytes, log.segment_count) == (30 * 112, 3)
    assert log.logical_bytes == log.size_between(0, 30) == 30 * len(client_batch(value=values[0]))
    for _ in range(2):
        assert await stage.values(2) == values
        assert 0 < sum(each.stat().st_size for each in folder.rglob("*.log")) <= 50_000
        shutil.rmtree(folder)
        assert values[-1] in bytes((await stage.inside(2, log.read(29, 1))).records)


@schedules(("missing",), ("corrupt",), ("swapped",))
async def damaged_range_is_an_error_and_is_never_skipped(stage, damage):
    def read(position, data):
        if damage == "missing":
            raise RemoteResourceNotFoundError(f"no file {file}")
        return numbered(2) if damage == "swapped" else data[:-2] + b"x\0"

    await stage.open()
    stage.cluster.kill("manager")
    for number in range(3):
        await stage.send(1, numbered(number))
    await asyncio.sleep(1)
    log, (file, intact) = stage.log(2), sorted(stage.files.items())[1]
    stage.faults.damaged[file] = read
    assert len((await stage.inside(2, log.read(0, 1 << 20))).records) == len(intact)
    failure = await _failure(stage.inside(2, log.read(1, 1 << 20)), UnavailableError)
    assert re.search(f"offset 1 of .* {file}", failure)
    await _failure(stage.inside(2, _roll_and_export(log)), UnavailableError)
    stage.faults.damaged.clear()
    await asyncio.sleep(2)
    assert await stage.values(2) == [b"0", b"1", b"2"]


@schedule
async def partitions_that_begin_together_roll_at_different_times(stage):
    await stage.open(5, diskless_segment_ms="40000")
    await offsets([stage.send(1, client_batch(), each) for each in range(5)])
    rolled = []
    for _ in range(8):
        await asyncio.sleep(5.3)
        rolled.append(sum(stage.log(1, each).segment_count > 1 for each in range(5)))
    assert rolled == [0, 0, 0, 0, 1, 3, 4, 5]


@schedule
async def new_leader_tiers_the_rest_of_a_partly_released_segment(stage):
    """DL-37, DL-38."""
    await stage.open(diskless_segment_ms="20000")
    await stage.send(1, numbered(0))
    await stage.inside(1, stage.log(1).roll_active())
    await stage.drain()
    await stage.send(1, numbered(1))
    await stage.elect(2)
    assert stage.log(2).segment_count == 1
    await stage.drain()
    assert await stage.values(3) == [b"0", b"1"]


@schedule
async def file_age_is_bounded_despite_an_idle_partition(stage):
    """DL-38. The bound is the roll interval, a second each for the roll and release checks, and two cycles."""
    await stage.open(2, diskless_segment_ms="5000")
    stage.send(3, client_batch(), 1)
    created_s = {}
    for _ in range(30):
        cycle = asyncio.create_task(asyncio.sleep(1))
        await stage.send(3, client_batch())
        await stage.metadata.raise_wal_floor()
        await cycle
        for file in stage.files:
            assert (age_s := now_s() - created_s.setdefault(file, now_s())) <= 5 + 2 + 2, age_s
    assert len(created_s) >= 29


@schedule
async def recovered_replica_exports_what_a_classic_log_would(stage):
    """DL-18, DL-33, DL-34, DL-36."""
    await stage.open(configs={"index.interval.bytes": "500"})
    # The schedule writes the markers, so no coordinator knows of these transactions.
    VerifyingAppender.append = _append_unverified
    stage.cluster.kill("manager")
    began_ms = int(time.time() * 1000)
    tip = replace(stage.topic, name="classic", topic_id=KafkaUuid.random()).id_of(0)
    folder = stage.cluster.folder("classic")
    logs = await LogManager([folder], broker_id=1, cluster_id="cluster").__aenter__()
    classic = await logs.open_log(tip, stage.log(1).config)
    for number in range(20):
        batch = client_batch(
            value=bytes(20 * number),
            timestamp_ms=began_ms + number * 7 % 20,
            producer_id=7,
            epoch=0,
            sequence=number,
            transactional=True,
        )
        await stage.send(3, batch)
        await classic.append(batch, leader_epoch=0)
        if number % 6 == 5:
            marker = end_marker(7, 0, commit=number == 11, timestamp_ms=began_ms)
            options = {"leader_epoch": 0, "origin": AppendOrigin.COORDINATOR}
            await classic.append(marker, **options)
            await stage.inside(1, stage.log(1).append(marker, **options))
    stage.crash(2)
    await stage.start(2)
    await asyncio.sleep(3)

    async def observe(log):
        read = await log.read(0, 1 << 20, isolation=FetchIsolation.TXN_COMMITTED)
        found = [await log.offset_for_timestamp(began_ms + each) for each in range(21)]
        exported = await _roll_and_export(log)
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
    assert await stage.inside(2, observe(stage.log(2))) == expected
    assert await stage.inside(1, observe(stage.log(1))) == expected


@schedule
async def corrupt_placeholder_fails_reads_and_keeps_every_file(stage):
    await stage.open()
    for _ in range(3):
        await stage.send(1, client_batch())
    log = stage.log(1)
    segments = log._state.segments
    os.pwrite(segments.active.log_file.descriptor, b"\xff", 112 + 80)
    segments.summarize(segments.active)
    await stage.send(1, client_batch())
    for offset in (1, 2):
        failure = await _failure(stage.inside(1, log.read(offset, 1000)), CorruptRecordError)
        assert "position 112" in failure
    assert RecordBatch((await stage.inside(1, log.read(3, 1000))).records).base_offset == 3
    await stage.collect()
    assert len(stage.files) == 4


@schedule
async def corrupt_range_does_not_fail_its_neighbour_in_a_merged_read(stage):
    """DL-52."""
    await stage.open(2)
    await offsets([stage.send(1, client_batch(), each) for each in (0, 1)])
    await asyncio.sleep(1)

    def read(position, data):
        if position == 0:
            raise CorruptDataError("checksum mismatch")
        return data

    stage.faults.damaged = dict.fromkeys(stage.files, read)
    damaged, healthy = await asyncio.gather(
        stage.values(2, 0), stage.values(2, 1), return_exceptions=True
    )
    assert isinstance(damaged, UnavailableError)
    assert healthy == [b"value"]
