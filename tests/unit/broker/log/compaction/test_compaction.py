"""Compaction of a log on disk: what is kept, when it runs, crashes and concurrent changes."""

import asyncio
import itertools
import os
import random
import shutil
from contextlib import suppress
from dataclasses import replace

import pytest
from aquifer_broker.log.compaction.compactor import CleanerSettings
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.values import AppendOrigin, FetchIsolation
from aquifer_core.formats.batches.record_batch import (
    CompressionCodec,
    iter_batches,
    rebuild_batch,
    validate_crc,
)
from aquifer_core.formats.batches.record_decompression import open_batch
from aquifer_core.formats.batches.records import Record
from fixtures.broker.logs import NOW_MS, client_batch, end_marker
from fixtures.faults.power_cut import PowerCut
from fixtures.faults.sudden_end import Ended, SuddenEnd
from fixtures.raw_batches import raw_batch

CONFIG = LogConfig(
    cleanup_policy=frozenset({"compact"}),
    min_cleanable_dirty_ratio=0,
    delete_retention_ms=1000,
    index_interval_bytes=100,
)
SETTINGS = CleanerSettings()


async def write(log, text, *, roll=True, **header):
    """Append `a=1 b=` as one batch; an empty value is a tombstone."""
    pairs = (each.encode().split(b"=") for each in text.split())
    records = [
        Record(
            offset=n, timestamp_ms=NOW_MS - n, key=key, value=value or None, headers=(("h", key),)
        )
        for n, (key, value) in enumerate(pairs)
    ]
    info = await log.append(raw_batch(records, **header), leader_epoch=0)
    if roll:
        await log.roll_active()
    return info


async def batches(log):
    found, offset = [], log.log_start_offset
    while offset < log.log_end_offset:
        read = await log.read(offset, 1 << 20, isolation=FetchIsolation.LOG_END)
        assert read.records, f"a consumer would be stuck at {offset}"
        found += iter_batches(read.records)
        offset = found[-1].next_offset
    for batch in found:
        validate_crc(batch)
    return found


async def records(log):
    return [
        record
        for batch in await batches(log)
        if not batch.is_control
        for record in open_batch(batch)
    ]


async def contents(log):
    return b" ".join(
        (each.key or b"") + b"=" + (each.value or b"") for each in await records(log)
    ).decode()


async def table(log):
    latest = {each.key: each for each in await records(log)}
    return {key: each for key, each in latest.items() if each.value}


def producer(number, sequence=0, *, flags=0x10):
    return {"producer_id": number, "producer_epoch": 0, "base_sequence": sequence, "flags": flags}


async def end(log, number, *, commit):
    await log.append(
        end_marker(number, 0, commit=commit), leader_epoch=0, origin=AppendOrigin.COORDINATOR
    )
    await log.roll_active()


@pytest.mark.parametrize("codec", CompressionCodec)
async def test_latest_records_stay_and_tombstones_expire(workshop, codec):
    log = await workshop.open(CONFIG)
    await write(log, "a=1 b=1 c=1", codec=codec)
    await write(log, "a=2 b=", codec=codec)
    await write(log, "c=2", roll=False)
    before = await records(log)
    assert await log.compact(SETTINGS)
    assert (await records(log), log.segment_count) == (before[2:], 2)
    await log.close()
    log = await workshop.open(CONFIG, clean=True)
    workshop.clock.now += 999
    assert not await log.compact(SETTINGS)
    workshop.clock.now += 1
    assert await log.compact(SETTINGS)
    assert await contents(log) == "c=1 a=2 c=2"
    assert not await log.compact(SETTINGS)


@pytest.mark.parametrize(
    "setting",
    [
        {"min_compaction_lag_ms": 5},
        {"aquifer_expiration_paused": True},
        {"cleanup_policy": frozenset({"delete"})},
        {"min_cleanable_dirty_ratio": 0.9},
    ],
)
async def test_settings_that_defer_compaction(workshop, setting):
    log = await workshop.open(CONFIG)
    await write(log, "a=1")
    assert await log.compact(SETTINGS)
    await write(log, "a=2")
    log.update_config(replace(CONFIG, **setting))
    assert not await log.compact(SETTINGS)
    assert await contents(log) == "a=1 a=2"


async def test_max_lag_rolls_an_idle_log_and_overrides_the_ratio(workshop):
    log = await workshop.open(
        replace(CONFIG, max_compaction_lag_ms=50, min_cleanable_dirty_ratio=1)
    )
    await write(log, "a=1")
    assert await log.compact(SETTINGS)
    await write(log, "a=2", roll=False)
    workshop.clock.now += 51
    assert await log.compact(SETTINGS)
    assert await contents(log) == "a=2"


async def test_uncommitted_records_replace_nothing_and_keyless_records_stay(workshop):
    log = await workshop.open(replicated=True)
    await log.append(client_batch(), leader_epoch=0)
    await write(log, "a=1")
    await write(log, "a=2")
    log.update_config(CONFIG)
    log.set_high_watermark(2)
    assert await log.compact(SETTINGS)
    assert await contents(log) == "=value a=1 a=2"


async def test_transactions(workshop):
    log = await workshop.open(CONFIG)
    await write(log, "a=committed", **producer(1))
    await write(log, "a=aborted", **producer(2))
    await end(log, 1, commit=True)
    await end(log, 2, commit=False)
    await write(log, "b=1")
    await write(log, "a=open", **producer(3))
    assert await log.compact(SETTINGS)
    assert await contents(log) == "a=committed b=1 a=open"
    assert [each.producer_id for each in log.aborted_transactions(0, 9)] == [2]

    log.remove_expired_producers(0)
    await end(log, 3, commit=False)
    for markers in ([1, 2, 3], [1, 3]):
        assert await log.compact(SETTINGS)
        assert [each.producer_id for each in await batches(log) if each.is_control] == markers
        assert [each.producer_id for each in log.aborted_transactions(0, 9)] == markers[1:]
        workshop.clock.now += 1000
    assert await contents(log) == "a=committed b=1"


async def test_follower_of_a_compacted_log_recognizes_duplicates(workshop):
    log, follower = await workshop.open(CONFIG), await workshop.open(CONFIG, name="copy-0")
    await write(log, "a=1", **producer(1, flags=0))
    await write(log, "a=2", **producer(1, 1, flags=0))
    await write(log, "a=3")
    assert await log.compact(SETTINGS)
    for batch in await batches(log):
        await follower.append(batch.data, leader_epoch=0, origin=AppendOrigin.REPLICATION)
    assert (await write(follower, "a=2", **producer(1, 1, flags=0))).duplicate
    assert await contents(follower) == "a=3"


@pytest.mark.parametrize("is_compacted", [True, False])
async def test_a_replica_remembers_compaction_under_a_later_policy(workshop, is_compacted):
    """A conversion must not keep another replica's value whose tombstone is gone here."""
    log, follower = await workshop.open(CONFIG), await workshop.open(name="copy-0")
    for text in ("a=1 b=1", "a=2", "c=1"):
        await write(log, text)
    if is_compacted:
        assert await log.compact(SETTINGS)
    for batch in await batches(log):
        await follower.append(batch.data, leader_epoch=0, origin=AppendOrigin.REPLICATION)
    await log.truncate_to(2)

    restarted = [await workshop.open(name=name) for name in ("events-0", "copy-0")]

    assert [each.may_be_compacted for each in (follower, *restarted)] == [is_compacted] * 3


async def shapes(log):
    return [(each.base_offset, each.record_count) for each in await batches(log)]


@pytest.mark.parametrize("is_followed", [False, True])
async def test_last_record_below_the_high_watermark_stays(workshop, is_followed):
    log = await workshop.open(CONFIG, replicated=True)
    await write(log, "a=1")
    await write(log, "b=")
    await write(log, "c=1", roll=False)
    log.set_high_watermark(3 if is_followed else 2)
    for _ in range(2):
        assert await log.compact(SETTINGS)
        workshop.clock.now += 1000
    assert await shapes(log) == ([(0, 1), (2, 1)] if is_followed else [(0, 1), (1, 1), (2, 1)])

    await log.roll_active()
    log.set_high_watermark(3)
    assert await log.compact(SETTINGS)
    assert await shapes(log) == [(0, 1), (2, 1)]


async def settle(workshop, log):
    """Runs rounds until every horizon has passed, and none is due."""
    for _ in range(5):
        workshop.clock.now += 1000
        if not await log.compact(SETTINGS):
            return await contents(log)
    pytest.fail("an idle log is compacted again and again")


@pytest.mark.parametrize("codec", [CompressionCodec.NONE, CompressionCodec.ZSTD])
async def test_only_the_last_tombstone_of_a_quiet_log_stays_until_a_record_follows(workshop, codec):
    log = await workshop.open(CONFIG)
    await write(log, "a=1 b=1 c=1 d=1")
    await write(log, "a=")
    await write(log, "b= c=", codec=codec)
    assert await settle(workshop, log) == "d=1 c="
    assert (await records(log))[-1].offset == log.log_end_offset - 1
    await write(log, "e=1")
    assert await settle(workshop, log) == "d=1 e=1"


@pytest.mark.parametrize("is_rolled", [False, True])
async def test_markers_and_uncommitted_records_do_not_follow_the_last_record(workshop, is_rolled):
    async def mark(number, *, commit):
        marker = end_marker(number, 0, commit=commit)
        await log.append(marker, leader_epoch=0, origin=AppendOrigin.COORDINATOR)

    log = await workshop.open(CONFIG)
    await write(log, "a=1 b=1")
    await write(log, "a=")
    await write(log, "b=", **producer(1))
    await mark(1, commit=True)
    await write(log, "c=aborted", roll=False, **producer(2))
    await mark(2, commit=False)
    await write(log, "d=open", roll=is_rolled, **producer(3))
    await write(log, "e=hidden", roll=is_rolled)
    assert await settle(workshop, log) == "b= c=aborted d=open e=hidden"

    await end(log, 3, commit=True)
    assert await settle(workshop, log) == "d=open e=hidden"


async def test_an_unreadable_batch_after_the_round_only_keeps_the_last_tombstone(workshop):
    log = await workshop.open(CONFIG)
    await write(log, "a=1")
    await write(log, "a=")
    await write(log, "b=1", roll=False)
    path = max(log.directory.glob("*.log"))
    intact = path.read_bytes()
    path.write_bytes(intact[:-1] + bytes([intact[-1] ^ 1]))
    for _ in range(2):
        assert await log.compact(SETTINGS)
        workshop.clock.now += 1000
    path.write_bytes(intact)
    assert await contents(log) == "a= b=1"
    await log.roll_active()
    assert await settle(workshop, log) == "b=1"


async def test_the_last_committed_record_stays_before_an_aborted_transaction(workshop):
    log = await workshop.open(CONFIG)
    await write(log, "a=")
    await write(log, "b=")
    await write(log, "b=aborted", **producer(1))
    await end(log, 1, commit=False)
    assert await settle(workshop, log) == "b="
    assert (await batches(log))[-1].is_control


async def test_empty_batch_of_a_producer_goes_with_its_state(workshop):
    log = await workshop.open(CONFIG)
    await write(log, "a=1", **producer(1, flags=0))
    await write(log, "a=2")
    assert await log.compact(SETTINGS)
    assert await shapes(log) == [(0, 0), (1, 1)]
    log.remove_expired_producers(0)
    await write(log, "b=1")
    assert await log.compact(SETTINGS)
    assert await shapes(log) == [(1, 1), (2, 1)]


async def test_last_batch_goes_only_when_the_next_survives_a_power_cut(workshop):
    with PowerCut() as power:
        log = await workshop.open(CONFIG)
        await write(log, "a=")
        assert await log.compact(SETTINGS)
        await write(log, "b=1", roll=False)
        workshop.clock.now += 1000
        assert await log.compact(SETTINGS)
        image = power.leave(log.directory, workshop.root / "cut-0", None)
    assert await shapes(await workshop.open(CONFIG, name=image.name)) == [(1, 1)]


async def test_records_written_after_a_truncation_are_compacted(workshop):
    log = await workshop.open(CONFIG)
    for text in ("a=1", "b=1", "c=1"):
        await write(log, text)
    assert await log.compact(SETTINGS)
    await log.truncate_to(1)
    await write(log, "a= d=1")
    log = await workshop.open(CONFIG)
    assert await log.compact(SETTINGS)
    assert await contents(log) == "a= d=1"


@pytest.mark.parametrize("change", ["truncate", "retire", "cancel"])
async def test_round_in_progress_is_abandoned(workshop, change):
    log = await workshop.open(CONFIG)
    await write(log, "a=1")
    await write(log, "a=2")
    await log.flush()
    stalled = asyncio.create_task(log.compact(CleanerSettings(io_max_bytes_per_second=1e-6)))
    await asyncio.sleep(0)
    if change == "cancel":
        stalled.cancel()
    else:
        await (log.truncate_to(1) if change == "truncate" else log.retire())
    with suppress(asyncio.CancelledError):
        assert not await stalled
    assert workshop.guard.online
    assert (await contents(await workshop.open(CONFIG))).startswith("a=1")


async def test_damaged_log_is_left_unchanged(workshop):
    log = await workshop.open(CONFIG)
    await write(log, "a=1 a=2")
    file = min(log.directory.glob("*.log"))
    file.write_bytes(damaged := file.read_bytes()[:-1] + b"?")
    assert not await log.compact(SETTINGS)
    assert (file.read_bytes(), workshop.guard.online) == (damaged, True)


@pytest.mark.parametrize("seed", range(3))
async def test_small_offset_map_converges_without_changing_the_table(workshop, seed):
    rng, settings = random.Random(seed), CleanerSettings(dedupe_buffer_size=200)
    log = await workshop.open(replace(CONFIG, segment_bytes=600))
    for step in range(25):
        await write(
            log,
            " ".join(
                f"{rng.randrange(20)}={rng.choice([step, step, ''])}"
                for _ in range(rng.randint(1, 14))
            ),
        )
        expected, last = await table(log), (await records(log))[-1]
        workshop.clock.now += 600
        await log.compact(settings)
        assert await table(log) == expected
    workshop.clock.now += 1000
    while await log.compact(settings):
        workshop.clock.now += 1000
    assert await records(log) == sorted({*expected.values(), last}, key=lambda each: each.offset)


DIRTY, COMPACTED = "a=1 b=1 a=aborted b=2", "a=1 b=2"


async def dirty_log(workshop, name="events-0"):
    """Segments at offsets 0, 2 and 4, and an empty one at 5."""
    log = await workshop.open(CONFIG, name=name)
    await write(log, "a=1 b=1")
    await write(log, "a=aborted", roll=False, **producer(1))
    await end(log, 1, commit=False)
    await write(log, "b=2")
    return log


async def test_crash_before_any_file_operation(workshop):
    original = await dirty_log(workshop)
    await original.close()
    for operation in itertools.count(1):
        name = f"crash-{operation}"
        shutil.copytree(original.directory, workshop.root / name)
        log = await workshop.open(CONFIG, name=name, clean=True)
        with SuddenEnd(workshop.root, operation) as crash, suppress(Ended):
            await log.compact(SETTINGS)
        log = await workshop.open(CONFIG, name=name, recovery_point=5 * (operation % 2))
        assert await contents(log) in (DIRTY, COMPACTED)
        assert len(log.aborted_transactions(0, 5)) == 1
        await log.compact(SETTINGS)
        assert await contents(log) == "a=1 b=2"
        assert not any(each.is_dir() for each in log.directory.iterdir())
        if not crash.came:
            break
    assert operation > 20


async def test_power_cut_before_any_sync(workshop, monkeypatch):
    rng, images = random.Random(1), []
    with PowerCut() as power, monkeypatch.context() as patch:
        log = await dirty_log(workshop)
        await log.flush()

        def capture():
            for choice in (None, rng, rng):
                images.append(
                    power.leave(log.directory, workshop.root / f"cut-{len(images)}", choice)
                )

        def fsync(descriptor, sync=os.fsync):
            capture()
            sync(descriptor)

        patch.setattr(os, "fsync", fsync)
        assert await log.compact(SETTINGS)
        capture()
    outcomes = set()
    for image in images:
        log = await workshop.open(CONFIG, name=image.name, recovery_point=5)
        outcomes.add(await contents(log))
        assert len(log.aborted_transactions(0, 5)) == 1
        await log.compact(SETTINGS)
        assert await contents(log) == COMPACTED
    assert outcomes == {DIRTY, COMPACTED}


@pytest.mark.parametrize(
    ("log_suffix", "index_suffix", "deleted_below", "expected"),
    [
        (".cleaned", ".cleaned", 0, DIRTY),
        (".swap", ".cleaned", 0, DIRTY),
        (".swap", ".swap", 0, COMPACTED),
        (".swap", ".swap", 2, COMPACTED),
        (".swap", ".swap", 5, COMPACTED),
        ("", ".swap", 5, COMPACTED),
    ],
)
async def test_swap_interrupted_in_apache_kafka(
    workshop, log_suffix, index_suffix, deleted_below, expected
):
    log, cleaned = await dirty_log(workshop), await dirty_log(workshop, "cleaned-0")
    assert await cleaned.compact(SETTINGS)
    await log.close()
    for path in list(log.directory.glob("0*")):
        if int(path.stem) < deleted_below:
            path.rename(f"{path}.deleted")
    for kind in ("log", "index", "timeindex", "txnindex"):
        name, suffix = f"{0:020}.{kind}", log_suffix if kind == "log" else index_suffix
        shutil.copy(cleaned.directory / name, log.directory / (name + suffix))
    log = await workshop.open(CONFIG, recovery_point=5)
    assert await contents(log) == expected
    assert len(log.aborted_transactions(0, 5)) == 1
    assert not list(log.directory.glob("0*.*.*"))


async def test_corrupt_swap_file_replaces_nothing(workshop):
    log = await dirty_log(workshop)
    await log.close()
    first = min(log.directory.glob("*.log"))
    first.with_suffix(".log.swap").write_bytes(first.read_bytes()[:-1])
    assert await contents(await workshop.open(CONFIG)) == DIRTY


async def test_control_batch_emptied_by_apache_kafka(workshop):
    [marker] = iter_batches(end_marker(1, 7, commit=False))
    empty = rebuild_batch(marker, b"", record_count=0)
    log = await workshop.open(CONFIG)
    await log.append(empty.data, leader_epoch=0, origin=AppendOrigin.REPLICATION)
    await write(log, "a=1 a=2")
    for clean in (False, True):
        await log.close()
        for snapshot in log.directory.glob("*.snapshot"):
            snapshot.unlink()
        log = await workshop.open(CONFIG, clean=clean)
        assert (log.last_stable_offset, log.producer(1).epoch) == (3, 7)
    assert await log.compact(SETTINGS)
    assert await contents(log) == "a=2"
