"""What a broker deletes or forgets by age while its clock or the reference is wrong."""

from dataclasses import replace

import pytest
from aquifer_broker.log.compaction.compactor import CleanerSettings
from aquifer_broker.log.config import LogConfig
from aquifer_broker.transactions.timeouts import Timeouts
from aquifer_core.cluster_metadata.transactions import (
    ProducerIdentity,
    Transaction,
    TransactionPhase,
)
from aquifer_core.formats.batches.record_batch import TimestampType
from aquifer_core.formats.batches.records import Record
from fixtures.broker.logs import NOW_MS, ManualClock, client_batch, read_values
from fixtures.faults.wrong_clocks import DAY_MS, ONE_WRONG_CLOCK, ComparedClock
from fixtures.raw_batches import raw_batch

pytestmark = pytest.mark.parametrize("wrong", ONE_WRONG_CLOCK)


async def open_log(workshop, config, wrong):
    """A log on a wrong clock, and the right clock."""
    right = ManualClock()
    workshop.clock = ComparedClock(right, **wrong)
    workshop.resources = replace(workshop.resources, clock=workshop.clock)
    return await workshop.open(config), right


@pytest.mark.parametrize("timestamps", TimestampType)
async def test_records_last_their_retention(workshop, wrong, timestamps):
    log, right = await open_log(workshop, LogConfig(message_timestamp_type=timestamps), wrong)
    await log.append(client_batch(), leader_epoch=0)
    await log.roll_active()
    assert await log.apply_local_retention() == 0
    workshop.clock.shift()
    right.now += 7 * DAY_MS
    assert await log.apply_local_retention() == 0
    right.now += 9 * DAY_MS
    assert await log.apply_local_retention() == 1


async def test_producers_are_remembered(workshop, wrong):
    log, right = await open_log(workshop, LogConfig(), wrong)
    await log.append(client_batch(producer_id=7, epoch=0, sequence=0), leader_epoch=0)
    assert log.remove_expired_producers(DAY_MS) == 0
    right.now += 9 * DAY_MS
    assert log.remove_expired_producers(DAY_MS) == 1


@pytest.mark.parametrize("is_wrong_first", [True, False])
async def test_tombstones_last_their_retention(workshop, wrong, is_wrong_first):
    config = LogConfig(cleanup_policy=frozenset({"compact"}), min_cleanable_dirty_ratio=0)
    log, right = await open_log(workshop, config, wrong if is_wrong_first else {})

    async def compact_after(key, value):
        record = Record(offset=0, timestamp_ms=NOW_MS, key=key, value=value, headers=())
        await log.append(raw_batch([record]), leader_epoch=0)
        await log.roll_active()
        assert await log.compact(CleanerSettings())
        return [offset for offset, _ in await read_values(log)]

    assert await compact_after(b"gone", None) == [0]
    workshop.clock.shift(**({} if is_wrong_first else wrong))
    assert await compact_after(b"other", b"1") == [0, 1]
    right.now += 10 * DAY_MS
    assert await compact_after(b"other", b"2") == [2]


def test_transactions_time_out_neither_early_nor_late(wrong):
    right = ManualClock()
    clock = ComparedClock(right, **wrong)
    earlier = Transaction(
        transactional_id="begun on a right clock",
        producer=ProducerIdentity(1, 0),
        timeout_ms=60_000,
        phase=TransactionPhase.ONGOING,
        started_ms=NOW_MS,
    )
    both = [earlier, replace(earlier, transactional_id="begun now", started_ms=clock.now_ms())]
    timeouts = Timeouts(clock)
    for elapsed_ms, is_overdue in ((0, False), (59_000, False), (61_000, True)):
        right.now = NOW_MS + elapsed_ms
        timeouts.track(both)
        assert [timeouts.is_overdue(each) for each in both] == [is_overdue] * 2
