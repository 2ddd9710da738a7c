"""A leader that may have lost records is compared with remote storage and reports where it resumes."""

import shutil
from dataclasses import replace

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.log.config import LogConfig
from aquifer_broker.tiering.restore.released_tail import ReleasedTails
from aquifer_core.cluster_metadata.topology import Coordination, GroupOffset
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.errors import (
    RemoteResourceNotFoundError,
    RemoteStorageUnavailableError,
    StaleLeaderEpochError,
)
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.placeholder import make_placeholder
from aquifer_metadata.adapters.postgres.wal.catalog import SqlWalCatalog
from fixtures.broker.logs import client_batch
from fixtures.broker.tiered_broker import fill, partition_of, tiered_topic
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode


def elect(tiered, epoch, *, recovering):
    topic = tiered_topic("events", epoch=epoch)
    info = replace(
        topic.partitions[0], leader_recovering=recovering, partition_epoch=int(not recovering)
    )
    tiered.update(replace(topic, partitions=(info,)))


async def leading(tiered, epoch):
    elect(tiered, epoch, recovering=False)
    await eventually(
        lambda: not isinstance(tiered.partitions.leader("events", 0, epoch), ErrorCode)
    )
    return tiered.partitions.get("events", 0)


async def checked(tiered, epoch):
    """The log once a recovery has found where it resumes; it does not lead yet."""
    elect(tiered, epoch, recovering=True)
    await eventually(lambda: getattr(tiered.logs.get("events", 0), "checked_epoch", -1) == epoch)
    assert tiered.partitions.leader("events", 0) is ErrorCode.not_leader_or_follower
    return tiered.logs.get("events", 0)


async def save_disk(tiered, name):
    await tiered.stop()
    shutil.copytree(tiered.root / "logs", tiered.root / name)
    await tiered.start()


async def put_disk_back(tiered, name):
    await tiered.stop()
    shutil.rmtree(tiered.root / "logs")
    shutil.copytree(tiered.root / name, tiered.root / "logs")
    await tiered.start()


async def fall_behind(tiered):
    """Leaves a disk that ends at offset 2, and a store that ends at offset 22."""
    await (await tiered.create()).log.append(client_batch(2), leader_epoch=0)
    await save_disk(tiered, "old")
    hosted = await leading(tiered, 1)
    await fill(hosted, 2)
    await tiered.copied(hosted, 21)
    await put_disk_back(tiered, "old")


async def test_an_older_disk_resumes_after_the_store_in_whichever_epoch_the_check_ends(tiered):
    await fall_behind(tiered)
    tiered.storage.fail("fetch_index", *[RemoteStorageUnavailableError("away")] * 1000)
    elect(tiered, 2, recovering=True)
    await eventually(lambda: "fetch_index" in tiered.storage.calls)
    assert tiered.logs.get("events", 0).checked_epoch == -1
    await tiered.stop()
    tiered.storage.failures.clear()
    await tiered.start()

    log = await checked(tiered, 3)

    assert (log.log_start_offset, log.log_end_offset) == (0, 22)
    await leading(tiered, 3)
    assert log.leader_epochs.as_map() == {0: 0, 1: 2, 3: 22}


@pytest.mark.parametrize("newest_epoch_is_remote", [False, True])
async def test_a_log_resumes_at_a_recorded_start_past_its_end(tiered, newest_epoch_is_remote):
    hosted = await tiered.create()
    await fill(hosted, 1)
    await tiered.copied(hosted, 9)
    if not newest_epoch_is_remote:
        await (await leading(tiered, 1)).log.append(client_batch(2), leader_epoch=1)
    await tiered.stop()
    await tiered.metadata.update_earliest_log_offset(partition_of("events"), 30, 1)
    await tiered.start()

    log = await checked(tiered, 2)

    assert (log.log_start_offset, log.log_end_offset) == (30, 30)


async def test_a_start_recorded_for_an_abandoned_lineage_empties_no_newer_log(tiered):
    await (await tiered.create()).log.append(client_batch(2), leader_epoch=0)
    await tiered.metadata.update_earliest_log_offset(partition_of("events"), 30, 0)
    await tiered.stop()
    await tiered.start()
    await (await leading(tiered, 1)).log.append(client_batch(3), leader_epoch=1)

    log = await checked(tiered, 2)

    assert log.log_start_offset <= 2
    assert log.log_end_offset == 5


async def test_a_longer_log_of_an_older_epoch_gives_way_to_the_store(tiered):
    await (await tiered.create()).log.append(client_batch(2), leader_epoch=0)
    await save_disk(tiered, "common")
    await (await leading(tiered, 1)).log.append(client_batch(50), leader_epoch=1)
    await save_disk(tiered, "diverged")
    await put_disk_back(tiered, "common")
    hosted = await leading(tiered, 2)
    await fill(hosted, 1)
    await tiered.copied(hosted, 11)
    await put_disk_back(tiered, "diverged")

    log = await checked(tiered, 3)

    assert (log.log_end_offset, log.leader_epochs.as_map()) == (12, {0: 0, 2: 2})


async def test_a_complete_log_keeps_its_tail_needs_no_store_and_fences_older_leaders(tiered):
    hosted = await tiered.create()
    await fill(hosted, 1)
    await tiered.copied(hosted, 9)
    await hosted.log.append(client_batch(2), leader_epoch=0)
    await tiered.stop_manager()
    tiered.storage.fail("fetch_index", *[RemoteStorageUnavailableError("away")] * 1000)

    assert (await checked(tiered, 1)).log_end_offset == 12

    with pytest.raises(StaleLeaderEpochError):
        await tiered.metadata.update_earliest_log_offset(partition_of("events"), 12, 0)


async def test_groups_move_back_before_a_disk_from_a_clean_shutdown_takes_writes(node_cluster):
    cluster = node_cluster
    disk, snapshot = cluster.log_dirs(1)[0].parent, cluster.root / "snapshot"
    await cluster.create(1)
    await cluster.produce(b"a")
    await cluster.stop(1)
    shutil.copytree(disk, snapshot)
    await cluster.start(1)
    await cluster.produce(b"b", b"c")
    metadata, view = cluster.nodes[2].services.metadata, cluster.nodes[1].view
    coordination = Coordination(
        broker_id=1, broker_epoch=view.broker_epoch, cluster_version=view.version
    )
    await metadata.commit_offsets(
        "g", [GroupOffset(topic="t", partition=0, offset=3)], coordination
    )
    await cluster.stop(1)
    shutil.rmtree(disk)
    snapshot.rename(disk)

    await cluster.start(1)

    assert await cluster.produce(b"x", b"y", b"z") == [1, 2, 3]
    assert [each.offset for each in await metadata.fetch_offsets("g", None)] == [1]


class Bucket:
    """The part of `WalStore` that tells whether a file exists."""

    def __init__(self, *files):
        self._files = files

    async def read(self, file, position, size):
        if file not in self._files:
            raise RemoteResourceNotFoundError(f"no file {file}")
        return bytes(size)


async def test_only_released_placeholders_that_nothing_vouches_for_are_dropped(
    workshop, metadata_channel, metadata_database
):
    files = [WalFileId(1, 1, 1, number) for number in range(6)]
    committed, tiered, pinned, unregistered, released, deleted = files
    view, catalog = ClusterView(), SqlWalCatalog(metadata_database)
    tails = ReleasedTails(metadata_channel, Bucket(pinned, unregistered, released), view)

    async def end_after_check(name, order, *, remote_end_offset):
        log = await workshop.open(LogConfig(), name=name, replicated=True)
        for file in order:
            batch = RecordBatch(client_batch())
            await log.append(
                make_placeholder(batch, file, 0) if file else batch.data, leader_epoch=0
            )
        log.set_high_watermark(1)
        await catalog.add(WalFile(id=pinned, size_bytes=1, partitions=(log.topic_id_partition,)))
        await tails.drop(log, remote_end_offset, lambda: None)
        return log.log_end_offset

    await catalog.add(WalFile(id=released, size_bytes=1, partitions=(partition_of("other"),)))
    view.wal_floor = 1
    assert await end_after_check("t-0", files, remote_end_offset=2) == 4
    assert (
        await end_after_check("t-1", [committed, unregistered, deleted], remote_end_offset=0) == 2
    )
    assert await end_after_check("t-2", [committed, tiered], remote_end_offset=2) == 2
    # A lost file takes no readable record with it. None is a batch on the disk.
    for number, last in enumerate((unregistered, WalFileId(2, 1, 1, 0), None), 3):
        order = [committed, deleted, last]
        assert await end_after_check(f"t-{number}", order, remote_end_offset=0) == 3
