"""What producer snapshots keep beyond Kafka's last batch."""

import struct

import pytest
from aquifer_broker.log.errors import InvalidTxnStateError, OutOfOrderSequenceError
from aquifer_broker.log.values import AppendOrigin
from aquifer_core.formats.log_dir.producer_snapshot import decode_producers, decode_snapshot
from fixtures.broker.logs import NOW_MS, client_batch, end_marker


def batch(number, **fields):
    fields = {"producer_id": 9, "epoch": 0} | fields
    return client_batch(2, sequence=2 * number, **fields)


async def restarted(workshop, log):
    await log.close()
    return await workshop.open(clean=True)


async def crashed(workshop, log):
    await log.flush_rolled()
    return await workshop.open(recovery_point=log.active_base_offset)


async def truncated(_, log):
    await log.append(batch(7), leader_epoch=0)
    await log.truncate_to(14)
    return log


async def replicated_and_restarted(workshop, log):
    follower = await workshop.open(name="events-1")
    while follower.log_end_offset < log.log_end_offset:
        records = (await log.read(follower.log_end_offset, 1 << 20)).records
        await follower.append(records, leader_epoch=0, origin=AppendOrigin.REPLICATION)
    await follower.close()
    return await workshop.open(name="events-1", clean=True)


async def restored(workshop, log):
    base_offset = log.active_base_offset
    await log.roll_active()
    empty = await workshop.open(name="events-1")
    async with log.segment_data(base_offset) as data:
        await empty.restart_from_remote(
            14, log_start_offset=0, epochs=(), producer_snapshot=data.producer_snapshot
        )
    return empty


@pytest.mark.parametrize(
    "event", [restarted, crashed, truncated, replicated_and_restarted, restored]
)
async def test_a_retry_of_each_of_the_last_five_batches_is_recognised(workshop, event):
    log = await workshop.open()
    for number in range(7):
        await log.append(batch(number), leader_epoch=0)
        if number == 4:
            await log.roll_active()

    log = await event(workshop, log)

    retries = [await log.append(batch(number), leader_epoch=0) for number in range(2, 7)]
    assert [(each.duplicate, each.first_offset, each.last_offset) for each in retries] == [
        (True, offset, offset + 1) for offset in range(4, 14, 2)
    ]
    with pytest.raises(OutOfOrderSequenceError):
        await log.append(batch(1), leader_epoch=0)
    assert (await log.append(batch(7), leader_epoch=0)).first_offset == 14


async def test_a_reader_that_keeps_each_producers_last_entry_sees_kafkas_state(workshop):
    """Kafka also drops entries by their timestamps, which must not uncover an earlier one."""
    log = await workshop.open()
    for number in range(3):
        records = batch(number, transactional=True, timestamp_ms=NOW_MS - 1000 * number)
        await log.append(records, leader_epoch=0)
    await log.roll_active()
    await log.append(end_marker(9, 0, commit=True), leader_epoch=0, origin=AppendOrigin.COORDINATOR)

    async with log.segment_data(0) as data:
        snapshot = data.producer_snapshot
    *supplements, last = struct.iter_unpack(">qhiqiqiq", snapshot[10:])
    assert (last[:5], last[6:]) == ((9, 0, 5, 5, 1), (-1, 0))
    assert [(each[0], each[5], each[7]) for each in supplements] == [(9, last[5], -1)] * 3
    assert [each.last_sequence for each in decode_snapshot(snapshot)] == [5]


async def test_an_exported_snapshot_has_only_replicated_outcomes(workshop):
    log = await workshop.open(replicated=True)
    for producer_id in range(4):
        await log.append(batch(0, producer_id=producer_id, transactional=True), leader_epoch=0)
    for producer_id, commit in enumerate([True, False, True]):
        await log.roll_active()
        marker = end_marker(producer_id, 0, commit=commit)
        await log.append(marker, leader_epoch=0, origin=AppendOrigin.COORDINATOR)
    # An abort of the same producer's next transaction says nothing about the first.
    await log.append(batch(1, producer_id=0, transactional=True), leader_epoch=0)
    await log.append(
        end_marker(0, 0, commit=False), leader_epoch=0, origin=AppendOrigin.COORDINATOR
    )
    log.set_high_watermark(10)

    async with log.segment_data(0) as data:
        stored = decode_producers(data.producer_snapshot)
    assert [each.committed for each in stored] == [True, False, None, None]


async def test_a_later_epoch_cannot_continue_an_open_transaction(workshop):
    log = await workshop.open()
    await log.append(batch(0, transactional=True), leader_epoch=0)

    with pytest.raises(InvalidTxnStateError, match="epoch 1 cannot continue"):
        await log.append(batch(0, epoch=1, transactional=True), leader_epoch=0)
