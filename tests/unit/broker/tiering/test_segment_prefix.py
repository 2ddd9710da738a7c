"""A log that starts from a remote segment has the lineage of all records before its start, and
nothing of those after it.
"""

from collections.abc import Mapping
from dataclasses import replace

import builders
import pytest
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.tail.log import Tail
from aquifer_broker.log.values import AppendOrigin
from aquifer_broker.tiering.restore.log_restoration import LogRestoration
from aquifer_broker.tiering.restore.remote_part import find_remote_part
from aquifer_core.fakes.remote_log_metadata import InMemoryRemoteLogMetadataManager
from aquifer_core.fakes.remote_storage import InMemoryRemoteStorageManager
from contract.remote_log_metadata.steps import brought_to
from fixtures.broker.logs import LogWorkshop, ManualClock, client_batch, end_marker

TIERED = LogConfig(remote_storage_enable=True)
IDLE, BUSY, OPEN, DECIDED, GIVEN_UP = range(1, 6)


def _batch(producer_id: int, sequence: int = 0) -> bytes:
    transactional = producer_id in (OPEN, DECIDED)
    return client_batch(
        producer_id=producer_id, epoch=0, sequence=sequence, transactional=transactional
    )


async def _write_old_leader(log: PartitionLog) -> None:
    """Segments of offsets 0 to 2 and 3 to 7. Offsets from 5 on are given up."""
    for data in (_batch(IDLE), _batch(BUSY), _batch(OPEN)):
        await log.append(data, leader_epoch=0)
    await log.roll_active()
    await log.append(_batch(BUSY, 1), leader_epoch=0)
    await log.append(
        end_marker(DECIDED, 0, commit=True), leader_epoch=0, origin=AppendOrigin.COORDINATOR
    )
    await log.append(_batch(BUSY, 2), leader_epoch=0)
    await log.append(
        end_marker(OPEN, 0, commit=True), leader_epoch=1, origin=AppendOrigin.COORDINATOR
    )
    await log.append(_batch(GIVEN_UP), leader_epoch=1)
    await log.roll_active()


async def _copy(
    log: PartitionLog,
    from_offset: int,
    metadata: InMemoryRemoteLogMetadataManager,
    storage: InMemoryRemoteStorageManager,
    snapshots: Mapping[int, bytes | None] | None = None,
) -> None:
    """`snapshots` replaces the producer snapshots of the segments with some base offsets."""
    for rolled in log.rolled_segments(from_offset):
        epochs = log.leader_epochs.entries_in_range(rolled.base_offset, rolled.end_offset + 1)
        segment = builders.remote_segment(
            log.topic_id_partition,
            rolled.base_offset,
            rolled.end_offset,
            {each.epoch: each.start_offset for each in epochs},
        )
        segment = replace(segment, segment_size_bytes=rolled.size_bytes)
        async with log.segment_data(rolled.base_offset) as data:
            snapshot = (snapshots or {}).get(rolled.base_offset, data.producer_snapshot)
            await storage.copy_log_segment_data(segment, replace(data, producer_snapshot=snapshot))
        await brought_to(metadata, segment)


@pytest.mark.parametrize(
    ("log_start_offset", "producers"),
    [
        (0, {IDLE: (0, -1), BUSY: (1, -1), OPEN: (0, 2), DECIDED: (-1, -1)}),
        (3, {BUSY: (1, -1), DECIDED: (-1, -1)}),
    ],
)
async def test_epochs_and_producers_are_those_at_the_leaders_local_start(
    workshop: LogWorkshop, log_start_offset: int, producers: dict[int, tuple[int, int]]
) -> None:
    metadata, storage = InMemoryRemoteLogMetadataManager(), InMemoryRemoteStorageManager()
    old = await workshop.open(TIERED)
    await _write_old_leader(old)
    await _copy(old, log_start_offset, metadata, storage)
    other_disk = LogWorkshop(workshop.root / "follower")
    other_disk.root.mkdir()
    try:
        log = await other_disk.open(TIERED, replicated=True)
        await LogRestoration(metadata, storage).bootstrap_follower(
            log, offset=4, epoch=0, log_start_offset=log_start_offset, admit=lambda: None
        )
        assert (log.log_end_offset, log.highest_offset_in_remote_storage) == (5, 4)
        assert log.leader_epochs.as_map() == {0: log_start_offset}
        assert producers == {
            each.producer_id: (each.last_sequence, each.current_txn_start_offset)
            for each in log.active_producers()
        }
    finally:
        await other_disk.close()


@pytest.mark.parametrize("offset", [2, 3])
async def test_a_log_start_that_was_set_back_is_in_the_lineage(
    workshop: LogWorkshop, offset: int
) -> None:
    """The manager deletes segments whose epochs are older than the lineage."""
    metadata, storage = InMemoryRemoteLogMetadataManager(), InMemoryRemoteStorageManager()
    old = await workshop.open(TIERED)
    for start_offset, leader_epoch in ((0, 1), (2, 4)):
        for _ in range(2):
            await old.append(client_batch(), leader_epoch=leader_epoch)
        await old.roll_active()
        await old.increase_log_start_offset(start_offset)
        await _copy(old, start_offset, metadata, storage)
    assert old.leader_epochs.as_map() == {4: 2}

    tail = Tail(old.topic_id_partition, TIERED, ManualClock(), lambda _: None)
    await LogRestoration(metadata, storage).bootstrap_follower(
        tail, offset=offset, epoch=4, log_start_offset=0, admit=lambda: None
    )
    assert tail.leader_epochs.as_map() == {1: 0, 4: 2}


@pytest.mark.parametrize(
    "snapshots", [{2: None}, {1: None, 2: None}, {0: None, 1: None, 2: None}, {1: b"x", 2: b"x"}]
)
async def test_a_transaction_stays_open_without_the_producer_snapshot(
    workshop: LogWorkshop, snapshots: dict[int, bytes | None]
) -> None:
    metadata, storage = InMemoryRemoteLogMetadataManager(), InMemoryRemoteStorageManager()
    old = await workshop.open(TIERED)
    for producer_id in (IDLE, OPEN, BUSY):
        await old.append(_batch(producer_id), leader_epoch=0)
        await old.roll_active()
    await _copy(old, 0, metadata, storage, snapshots)
    other_disk = LogWorkshop(workshop.root / "new")
    other_disk.root.mkdir()
    try:
        log = await other_disk.open(TIERED)
        remote = await find_remote_part(metadata, log.topic_id_partition)
        await LogRestoration(metadata, storage).resume_after(remote, log, lambda: None)
        assert (log.log_end_offset, log.last_stable_offset) == (3, 1)
    finally:
        await other_disk.close()
