"""A read_committed read of a segment whose transactions may end in a lost one."""

import pytest
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import iter_batches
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


async def test_reads_reach_the_first_undecided_transaction_and_fail_there():
    reads = await log_with_lost_third_segment(snapshot(3, 6), snapshot(6))
    found = []
    while len(found) < 6:
        found += await offsets_from(reads, len(found))
    assert found == list(range(6))
    assert (await reads.service.plan(committed(0), 30)).max_bytes <= 6 * len(batch(0))
    with pytest.raises(RemoteResourceNotFoundError):
        await offsets_from(reads, 6)


async def test_without_the_snapshot_before_the_loss_open_transactions_stay_undecided():
    reads = await log_with_lost_third_segment(snapshot(3), None)
    with pytest.raises(RemoteResourceNotFoundError):
        await offsets_from(reads, 3)
