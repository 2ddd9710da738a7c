"""A read_committed read of a segment whose transactions may end in a lost one."""

import pytest
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.segment import IsolationLevel
from fixtures.manager.fetches import Reads, aborted, committed
from fixtures.manager.segments import batch, snapshot


async def log_with_lost_third_segment(first, second):
    reads = Reads()
    await reads.put(*map(batch, range(10)), snapshot=first)
    await reads.put(*map(batch, range(10, 20)), snapshot=second)
    lost = await reads.put(*map(batch, range(20, 30)), aborted=[aborted(6, 25, 26, producer=6)])
    await reads.storage.delete_log_segment_data(lost)
    return reads


async def offsets_from(reads, offset):
    _, data = await reads.fetch(offset, isolation_level=IsolationLevel.READ_COMMITTED)
    return [view.base_offset for view in iter_batches(data)]


async def test_transactions_that_end_before_the_loss_are_read():
    reads = await log_with_lost_third_segment(snapshot(6), snapshot(15))
    assert await offsets_from(reads, 0) == list(range(10))
    assert (await reads.service.plan(committed(0), 30)).aborted == ()


@pytest.mark.parametrize("offset", [0, 3, 6])
async def test_a_segment_with_an_undecided_transaction_is_not_read(offset):
    reads = await log_with_lost_third_segment(snapshot(3, 6), snapshot(6))
    with pytest.raises(RemoteResourceNotFoundError):
        await offsets_from(reads, offset)


async def test_a_compaction_gap_does_not_make_an_undecided_transaction_look_aborted():
    reads = Reads()
    await reads.put(*map(batch, (0, 6, 7, 8, 9)), snapshot=snapshot(6))
    lost = await reads.put(*map(batch, range(10, 20)), aborted=[aborted(12, 15, 16, producer=12)])
    await reads.storage.delete_log_segment_data(lost)
    with pytest.raises(RemoteResourceNotFoundError):
        await offsets_from(reads, 1)


async def test_without_the_snapshot_before_the_loss_open_transactions_stay_undecided():
    reads = await log_with_lost_third_segment(snapshot(3), None)
    with pytest.raises(RemoteResourceNotFoundError):
        await offsets_from(reads, 3)


async def test_a_snapshot_after_given_up_markers_decides_nothing():
    reads = Reads()
    await reads.put(*map(batch, range(10)), snapshot=snapshot())
    lost = await reads.put(
        *(batch(offset, epoch=1) for offset in range(7, 13)),
        epochs={1: 7},
        aborted=[aborted(5, 12, 13, producer=5)],
    )
    await reads.storage.delete_log_segment_data(lost)
    lineage = (LeaderEpochEntry(0, 0), LeaderEpochEntry(1, 7))
    with pytest.raises(RemoteResourceNotFoundError):
        await reads.fetch(0, isolation_level=IsolationLevel.READ_COMMITTED, lineage=lineage)
