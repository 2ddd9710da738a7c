"""A broker keeps the logs of deleted topics for as long as the cluster does, through crashes and full disks."""

import asyncio
import errno
import os
import shutil
from collections import namedtuple
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
from aquifer_broker.log import trash_keeper
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.dirs import trash
from aquifer_broker.log.dirs.space import Space
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.presence import DELETED
from aquifer_broker.log.trash_keeper import TopicFates, TrashKeeper
from aquifer_core.errors import UnavailableError
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from fixtures.broker.logs import TOPIC_ID, client_batch
from fixtures.polling import eventually

OLD = TopicIdPartition(TOPIC_ID, "events", 0)
NEW = TopicIdPartition(KafkaUuid(bytes(range(1, 17))), "events", 0)
CONFIG = LogConfig(file_delete_delay_ms=0)
HIDDEN = replace(CONFIG, presence=DELETED, aquifer_expiration_paused=True)
PASSES = {name: getattr(TrashKeeper, name) for name in ("_make_room", "_apply_fates")}
Usage = namedtuple("Usage", "total free")


@pytest.fixture(autouse=True)
def roomy_disk(monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: Usage(total=1000, free=1000))
    monkeypatch.setattr(trash, "_REPORTING_S", 0)
    # The tests run each pass themselves.
    for name in PASSES:
        monkeypatch.setattr(TrashKeeper, name, lambda _: asyncio.sleep(0))


def manager_of(*dirs, fate="kept"):
    async def ask(topic_ids):
        if fate == "unavailable":
            raise UnavailableError("metadata is down")
        return TopicFates(topic_ids if fate == "kept" else (), topic_ids if fate == "gone" else ())

    return LogManager(dirs, broker_id=1, cluster_id="cluster", ask_fates=ask)


async def write(manager, partition=OLD, count=50, **options):
    log = await manager.open_log(partition, CONFIG, **options)
    await log.append(client_batch(count), leader_epoch=0)
    await log.increase_log_start_offset(count - 10)
    await log.flush()


async def trashed(manager, partition=OLD, count=50, **options):
    await write(manager, partition, count, **options)
    await manager.set_aside(partition)


async def bounds(manager, partition=OLD):
    log = await manager.open_log(partition, CONFIG)
    return log.log_start_offset, log.log_end_offset


async def tidy(manager):
    for run in PASSES.values():
        await run(manager._trash)


def strays(root):
    return list(root.glob("*-stray"))


@pytest.mark.parametrize("name", ["events", "e" * 249])
async def test_a_log_returns_to_its_dir_after_a_restart_and_displaces_its_successor(tmp_path, name):
    old, new = (TopicIdPartition(each.topic_id, name, 0) for each in (OLD, NEW))
    dirs = tmp_path / "a", tmp_path / "b"
    async with manager_of(*dirs) as manager:
        await trashed(manager, old, log_dir=dirs[1])
        await write(manager, new, 15, log_dir=dirs[0])

    async with manager_of(*dirs) as manager:
        assert await bounds(manager, old) == (40, 50)
        assert manager.get(name, 0).directory.parent == dirs[1]
        assert await bounds(manager, new) == (5, 15)


async def test_a_log_returns_wherever_a_crash_interrupts_its_moves(tmp_path, monkeypatch):
    root, copies = tmp_path / "a", []

    def crashing_around(step):
        def call(*arguments, **options):
            copies.append(shutil.copytree(root, tmp_path / f"{len(copies)}"))
            result = step(*arguments, **options)
            copies.append(shutil.copytree(root, tmp_path / f"{len(copies)}"))
            return result

        return call

    async with manager_of(root) as manager:
        await write(manager)
        await manager.write_checkpoints()
        with monkeypatch.context() as patch:
            patch.setattr(Path, "rename", crashing_around(Path.rename))
            await manager.set_aside(OLD)
            await bounds(manager)

    assert len(copies) == 4
    for copy in copies:
        async with manager_of(copy) as manager:
            assert await bounds(manager) == (40, 50)
        assert not list(copy.glob(f"*/{trash.NOTE_NAME}"))


async def test_a_full_disk_stays_online_when_a_topic_is_deleted(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    async with manager_of(tmp_path) as manager:
        await write(manager)
        monkeypatch.setattr(trash, "write_atomically", fail)

        await manager.set_aside(OLD)

        assert [is_online for *_, is_online in manager.log_dir_states()] == [True]
        assert await bounds(manager) == (40, 50)


@pytest.mark.parametrize(("fate", "left"), [("kept", 1), ("exists", 1), ("gone", 0)])
async def test_only_the_log_of_a_topic_that_is_gone_is_erased(tmp_path, fate, left):
    async with manager_of(tmp_path, fate=fate) as manager:
        await trashed(manager, TopicIdPartition(TOPIC_ID, "e" * 249, 0))
        await tidy(manager)

    assert len(list(tmp_path.glob("e*"))) == left


@pytest.mark.parametrize(("first_fate", "left"), [("kept", 0), ("gone", 1)])
async def test_a_log_that_missed_its_deletion_is_erased_only_if_the_trash_had_its_topic(
    tmp_path, first_fate, left
):
    async with manager_of(tmp_path) as manager:
        await write(manager)
    for fate in (first_fate, "gone"):
        async with manager_of(tmp_path, fate=fate) as manager:
            await manager.delete_strays([], set())
            await tidy(manager)

    assert len(strays(tmp_path)) == left


async def test_a_log_whose_topic_has_returned_to_other_brokers_is_never_used_again(tmp_path):
    """It may have values that compaction has erased since, together with their tombstones."""
    async with manager_of(tmp_path) as manager:
        await trashed(manager)
    async with manager_of(tmp_path, fate="exists") as manager:
        await manager.delete_strays([], {TOPIC_ID})

    async with manager_of(tmp_path, fate="exists") as manager:
        assert await bounds(manager) == (0, 0)


async def test_a_crowded_disk_gives_up_the_oldest_log_even_without_metadata(tmp_path, monkeypatch):
    async with manager_of(tmp_path, fate="unavailable") as manager:
        await trashed(manager, OLD)
        await trashed(manager, NEW)

        def usage(_):
            return Usage(total=1000, free=99 if len(strays(tmp_path)) == 2 else 1000)

        monkeypatch.setattr(shutil, "disk_usage", usage)
        with pytest.raises(UnavailableError):
            await tidy(manager)

        assert (await bounds(manager, NEW), strays(tmp_path)) == ((40, 50), [])


async def test_a_hidden_log_takes_writes_beside_its_namesake_and_survives_a_restart(tmp_path):
    async with manager_of(tmp_path) as manager:
        await write(manager, OLD)
        log = await manager.open_log(OLD, HIDDEN)
        await write(manager, NEW, 15)
        await log.append(client_batch(5), leader_epoch=1)
        await tidy(manager)

        assert manager.get("events", 0).topic_id_partition == NEW
        assert manager.log_of(OLD) is log

    async with manager_of(tmp_path) as manager:
        assert await bounds(manager, OLD) == (40, 55)
        assert await bounds(manager, NEW) == (5, 15)


async def test_a_hidden_log_that_a_crowded_disk_gives_up_never_returns_empty_unannounced(
    tmp_path, monkeypatch
):
    given_up = []
    async with manager_of(tmp_path) as manager:
        manager.on_given_up(given_up.append)
        await write(manager)
        await manager.open_log(OLD, HIDDEN)
        monkeypatch.setattr(
            shutil, "disk_usage", lambda _: Usage(1000, 99 if strays(tmp_path) else 1000)
        )
        await tidy(manager)

        assert (given_up, strays(tmp_path)) == ([OLD], [])
        with pytest.raises(LogStorageError, match="given up"):
            await bounds(manager)


def files_held_in(root):
    process = psutil.Process(os.getpid())
    held = [each.path for each in (*process.open_files(), *process.memory_maps())]
    return [path for path in held if path.startswith(f"{root}/events")]


async def test_a_hidden_log_holds_no_file_between_its_uses_or_after_a_restart(tmp_path):
    config = replace(HIDDEN, index_interval_bytes=1)
    async with manager_of(tmp_path) as manager:
        await write(manager)
        assert files_held_in(tmp_path)
        log = await manager.open_log(OLD, config)
        assert not files_held_in(tmp_path)

        for _ in range(4):
            await log.append(client_batch(5), leader_epoch=1)
        log.set_high_watermark(await log.roll_active())
        reads = await asyncio.gather(log.flush(), log.read(55, 1), log.read(60, 1), log.flush())
        assert [next(iter_batches(each.records)).base_offset for each in reads[1:3]] == [55, 60]
        async with log.segment_data(0) as data:
            assert [piece async for piece in data.log_segment.chunks()]
        assert not files_held_in(tmp_path)
        await log.truncate_to(60)
        assert not files_held_in(tmp_path)

    async with manager_of(tmp_path) as manager:
        assert (await manager.open_log(OLD, config)).log_end_offset == 60
        assert not files_held_in(tmp_path)


@pytest.mark.parametrize("is_tiered", [False, True])
async def test_a_hidden_log_rests_until_it_changes_unless_it_has_records_to_tier(
    tmp_path, is_tiered
):
    async with manager_of(tmp_path / "a") as manager:
        await write(manager)
        log = await manager.open_log(OLD, replace(HIDDEN, remote_storage_enable=is_tiered))
        await manager._maintenance.run_retention()
        await manager.write_checkpoints()
        assert manager._trash.busy_logs() == [log] * is_tiered

        await log.increase_log_start_offset(45)
        assert manager._trash.busy_logs() == [log]
        await manager.write_checkpoints()
        crashed = shutil.copytree(tmp_path / "a", tmp_path / "b")

    async with manager_of(crashed) as manager:
        assert await bounds(manager) == (45, 50)


@pytest.mark.parametrize(
    ("free", "sizes", "erased"),
    [
        pytest.param(10_000, [50_000], [], id="a tenth is free"),
        pytest.param(8_000, [1, 700], [], id="all of it would hardly help"),
        pytest.param(8_000, [1, 1_500, 1_500, 1_500], [1, 2], id="the oldest that help"),
        pytest.param(8_000, [500, 500, 500], [0, 1], id="small ones help together"),
        pytest.param(500, [700], [0], id="less helps on a fuller disk"),
        pytest.param(0, [10, 10], [], id="next to nothing does not help a full disk"),
    ],
)
def test_logs_are_given_up_only_if_that_helps(free, sizes, erased):
    assert Space(100_000, free).worth_erasing(dict(enumerate(sizes))) == erased


async def test_a_log_is_not_given_up_before_its_leader_can_have_told_its_end(tmp_path, monkeypatch):
    monkeypatch.setattr(trash, "_REPORTING_S", 3600)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: Usage(1000, 50))
    async with manager_of(tmp_path) as manager:
        await write(manager)
        log = await manager.open_log(OLD, HIDDEN)
        await tidy(manager)

        assert manager.log_of(OLD) is log


async def test_a_log_that_was_given_up_is_copied_again_only_once_it_fits(tmp_path, monkeypatch):
    async def tidy_with(free):
        monkeypatch.setattr(shutil, "disk_usage", lambda _: Usage(10_000, free))
        await tidy(manager)
        return [manager.may_begin_again(OLD, is_copy=each) for each in (True, False)]

    async with manager_of(tmp_path) as manager:
        await write(manager)
        await manager.open_log(OLD, HIDDEN)

        assert await tidy_with(900) == [False, False]
        assert await tidy_with(0) == [False, False]
        assert await tidy_with(1_100) == [False, True]
        assert await tidy_with(2_000) == [True, True]
        await manager.begin_again(OLD, HIDDEN)

        await tidy_with(0)  # Erasing an empty log never helps.
        assert manager.log_of(OLD).log_end_offset == 0


async def test_a_small_log_waits_on_a_full_disk_and_returns_whole(tmp_path, monkeypatch):
    async with manager_of(tmp_path) as manager:
        await write(manager)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: Usage(10**9, 0))
        with pytest.raises(LogStorageError):
            await manager.open_log(OLD, HIDDEN)
        await tidy(manager)
        assert not manager.may_begin_again(OLD, is_copy=True)

        monkeypatch.setattr(shutil, "disk_usage", lambda _: Usage(10**9, 10**7))
        await tidy(manager)
        assert manager.may_begin_again(OLD, is_copy=True)
        await manager.begin_again(OLD, HIDDEN)

        assert manager.log_of(OLD).log_end_offset == 50


async def test_a_log_that_may_be_on_a_failed_disk_does_not_begin_again(tmp_path):
    async with manager_of(tmp_path) as manager:
        await write(manager)
        manager._dirs.online[0].guard.fail(OSError(errno.EIO, "Input/output error"))
        with pytest.raises(LogStorageError):
            await manager.open_log(OLD, HIDDEN)

        assert not manager.may_begin_again(OLD, is_copy=False)


@pytest.mark.parametrize("is_copy", [False, True], ids=["a live log", "a new copy"])
async def test_growing_logs_make_room_at_once(tmp_path, monkeypatch, is_copy):
    """The copy of a deleted topic gives way to the older one, although it has only just begun."""

    def usage(_):
        return Usage(10_000, 2_000 - sum(e.stat().st_size for e in tmp_path.glob("*/*.log")))

    monkeypatch.setattr(trash_keeper, "_INTERVAL_S", 3600)
    monkeypatch.setattr(trash, "_REPORTING_S", 3600 if is_copy else 0)
    monkeypatch.setattr(TrashKeeper, "_make_room", PASSES["_make_room"])
    monkeypatch.setattr(shutil, "disk_usage", usage)
    async with manager_of(tmp_path) as manager:
        await trashed(manager, count=20)
        log = await manager.open_log(NEW, HIDDEN if is_copy else CONFIG)

        await log.append(client_batch(1000 * 20 // (2_000 - usage(None).free)), leader_epoch=0)

        await eventually(lambda: len(list(tmp_path.glob("events*"))) == 1)
        assert list(manager._trash.given_up) == [NEW if is_copy else OLD]
