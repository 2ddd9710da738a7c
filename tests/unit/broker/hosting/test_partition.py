"""The rules of `Partition` and `FollowerLog`, one event at a time."""

import asyncio
import shutil
from dataclasses import replace

import pytest
from aquifer_broker.hosting.partition import PartitionContext
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.changed_logs import ChangedLogs
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.synced_epoch import read_log_end
from aquifer_broker.log.values import AppendOrigin
from aquifer_broker.replication.follower import FollowerLog
from aquifer_core.cluster_metadata.topology import PartitionInfo, PartitionResult
from aquifer_core.errors import (
    ConcurrentUpdateError,
    NotLeaderError,
    OffsetOutOfRangeError,
    StaleLeaderEpochError,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.entries import Marker
from fixtures.broker.logs import TOPIC_ID, client_batch
from fixtures.faults.held_disk import HeldCall
from fixtures.faults.power_cut import PowerCut
from kio.schema.errors import ErrorCode

BROKER_EPOCH = 7
TIP = TopicIdPartition(TOPIC_ID, "t", 0)


class Broker:
    """Broker 1, leading with broker 2 in sync and broker 3 not."""

    def __init__(self, log):
        self.log, self.now_s, self.proposals = log, 0.0, []
        self.is_withdrawing = False
        context = PartitionContext(
            node_id=1,
            max_lag_s=10,
            now_s=lambda: self.now_s,
            live_epoch=lambda _: BROKER_EPOCH,
            submit_isr=lambda *proposal: self.proposals.append(proposal),
            on_role_changed=lambda _: None,
            on_isr_changed=lambda *_: None,
            is_withdrawing=lambda: self.is_withdrawing,
        )
        info = PartitionInfo(partition=0, replicas=(1, 2, 3), isr=(1, 2), leader=1, leader_epoch=0)
        self.partition = Replica(log, info, context)
        self.partition.start()

    async def append(self, count=1):
        await self.partition.append(
            client_batch(count), leader_epoch=self.partition.leader_epoch, require_min_isr=True
        )

    def fetch(self, replica_id, offset, broker_epoch=BROKER_EPOCH, *, is_synced=True):
        self.partition.record_fetch(replica_id, broker_epoch, offset, 0, is_synced=is_synced)

    def elect(self, leader):
        info = self.partition.info
        self.partition.update(replace(info, leader=leader, leader_epoch=info.leader_epoch + 1))
        self.partition.start()

    def respond(self, *, accept):
        change, on_result = self.proposals.pop()
        info = self.partition.info
        if accept:
            info = replace(info, isr=change.isr, partition_epoch=info.partition_epoch + 1)
        on_result(
            PartitionResult(partition=info, error=None if accept else ConcurrentUpdateError("no"))
        )


@pytest.fixture
async def broker(tmp_path):
    async with LogManager([tmp_path / "logs"], broker_id=1, cluster_id="cluster") as logs:
        yield Broker(await logs.open_log(TIP, replicated=True))


async def test_replica_being_added_holds_the_high_watermark_until_it_is_rejected(broker):
    broker.fetch(3, 0)
    await broker.append()
    broker.fetch(2, 1)
    assert broker.log.high_watermark == 0
    broker.respond(accept=False)
    assert broker.log.high_watermark == 1


async def test_replica_being_removed_counts_until_that_is_confirmed(broker):
    before = broker.partition.info
    await broker.append()
    broker.now_s = 11
    broker.partition.check_followers()
    assert (broker.log.high_watermark, broker.partition.is_epoch_established) == (0, False)
    broker.respond(accept=True)
    broker.partition.update(before)
    assert (broker.log.high_watermark, broker.partition.is_epoch_established) == (1, True)


async def test_joining_needs_the_current_broker_epoch_and_the_start_of_the_leader_epoch(broker):
    await broker.append(2)
    broker.elect(1)
    broker.fetch(3, 2, BROKER_EPOCH - 1)
    broker.fetch(3, 0)
    assert not broker.proposals
    broker.fetch(3, 2)
    assert broker.proposals[0][0].broker_epochs == {3: BROKER_EPOCH}


async def test_follower_that_is_always_one_fetch_behind_joins(broker):
    for offset in range(3):
        await broker.append()
        broker.fetch(2, offset + 1)
        broker.fetch(3, offset)
    assert broker.partition.maximal_isr == (1, 2, 3)


async def test_lag_of_an_idle_follower_starts_with_the_next_append(broker):
    broker.fetch(2, 0)
    broker.now_s = 100
    await broker.append()
    for broker.now_s, proposals in ((109, 0), (111, 1)):
        broker.partition.check_followers()
        assert len(broker.proposals) == proposals


async def test_a_settled_leader_reports_whatever_calls_for_a_check_of_its_followers(broker):
    changed = ChangedLogs()
    changed.watch(TIP, broker.partition.waiters)

    def settle(offset):
        for replica_id in (2, 3):
            broker.fetch(replica_id, offset)
        changed.take()
        assert broker.partition.is_settled
        assert not changed.take()

    settle(0)
    await broker.append()
    assert (changed.take(), broker.partition.is_settled) == ([TIP], False)
    for offset, is_synced in ((0, True), (1, False)):
        settle(1)
        broker.fetch(2, offset, is_synced=is_synced)
        assert (changed.take(), broker.partition.is_settled) == ([TIP], False)


async def test_offset_refilled_in_a_later_epoch_is_not_acknowledged(broker):
    outcomes = []
    await broker.append()
    broker.partition.on_commit(0, 0, outcomes.append)
    broker.elect(2)
    await FollowerLog(broker.partition).truncate(0, 0)
    broker.elect(1)
    await broker.append()
    broker.fetch(2, 1)
    broker.partition.on_commit(0, 0, outcomes.append)
    assert outcomes == [ErrorCode.not_leader_or_follower] * 2


async def test_append_that_waited_for_the_disk_rechecks_leadership(broker, monkeypatch):
    await broker.append()
    held = HeldCall(monkeypatch, "fdatasync", lambda path: path.endswith(".log"))
    truncation = asyncio.create_task(broker.log.truncate_to(0))
    await held.wait_reached()
    append = asyncio.create_task(broker.append())
    await asyncio.sleep(0)
    broker.elect(2)
    held.let_go()
    await truncation
    with pytest.raises(NotLeaderError):
        await append
    assert broker.log.log_end_offset == 0


async def test_instructions_of_a_former_leader_change_nothing(broker):
    await broker.append()
    broker.elect(2)
    follower = FollowerLog(broker.partition)
    broker.elect(3)
    before = broker.log.offsets
    for change in (
        follower.truncate(0, 0),
        follower.restart_at(5),
        follower.append(client_batch(), 1),
        follower.adopt_watermarks(1, 1),
    ):
        with pytest.raises(StaleLeaderEpochError):
            await change
    assert broker.log.offsets == before


async def test_records_of_an_epoch_unknown_to_the_leader_are_kept(broker):
    await broker.append()
    broker.elect(2)
    with pytest.raises(OffsetOutOfRangeError):
        await FollowerLog(broker.partition).restart_at(0)
    assert broker.log.log_end_offset == 1


async def test_truncation_cuts_whole_batches_and_survives_a_power_cut(broker, tmp_path):
    with PowerCut() as power:
        for _ in range(2):
            await broker.append(3)
            await broker.append(3)
            await broker.log.roll_active()
        await broker.log.flush()
        await broker.log.truncate_to(4)
        left = power.leave(broker.log.directory, tmp_path / "left")
    assert broker.log.log_end_offset == 3
    assert [path.stat().st_size for path in left.glob("*.log")] == [len(client_batch(3))]


async def test_epoch_led_without_records_survives_restarts_but_not_a_lost_tail(broker, tmp_path):
    await broker.append()
    await broker.append()
    broker.elect(2)
    broker.elect(1)
    killed = shutil.copytree(
        tmp_path / "logs", tmp_path / "killed", ignore=shutil.ignore_patterns("*.tmp")
    )
    for _ in range(2):
        async with LogManager([killed], broker_id=1, cluster_id="cluster") as logs:
            assert read_log_end(await logs.open_log(TIP, replicated=True)).synced_epoch == 2
    await broker.log.truncate_to(1)
    assert read_log_end(broker.log).synced_epoch == 0


async def test_inherited_records_are_not_committed_until_the_synced_epoch_is_saved(broker):
    await broker.append()
    obstacle = broker.log.directory / "synced-epoch"
    obstacle.mkdir()
    broker.elect(1)
    broker.fetch(2, 1)
    assert broker.log.high_watermark == 0
    obstacle.rmdir()
    broker.partition.check_followers()
    assert broker.log.high_watermark == 1


async def test_follower_counts_only_once_it_has_recorded_the_epoch(broker):
    await broker.append()
    broker.elect(1)
    for replica_id in (2, 3):
        broker.fetch(replica_id, 1, is_synced=False)
    assert (broker.log.high_watermark, broker.proposals) == (0, [])
    broker.now_s = 11
    broker.partition.check_followers()
    assert [change.isr for change, _ in broker.proposals] == [(1,)]


async def test_truncation_by_the_leader_keeps_the_rank_of_a_log(broker):
    await broker.append()
    broker.elect(1)
    await broker.append()
    broker.elect(2)
    follower = FollowerLog(broker.partition)
    await follower.mark_synced()
    broker.elect(3)
    await FollowerLog(broker.partition).truncate(0, 1)
    end = read_log_end(broker.log)
    assert (end.leader_epoch, end.offset, end.synced_epoch) == (0, 1, 2)


async def test_a_sealed_log_takes_only_markers_and_those_until_it_is_stable(broker):
    def append(records, origin):
        return broker.partition.append(records, leader_epoch=0, require_min_isr=True, origin=origin)

    marker = Marker(0, 0, 1, 7, 0, 0, True).batch()
    await append(
        client_batch(producer_id=7, epoch=0, sequence=0, transactional=True), AppendOrigin.CLIENT
    )
    broker.fetch(2, 1)
    broker.partition.is_sealed = True

    with pytest.raises(NotLeaderError, match="becoming coordinated"):
        await broker.append()
    await append(marker, AppendOrigin.COORDINATOR)
    broker.fetch(2, 2)
    with pytest.raises(NotLeaderError, match="becoming coordinated"):
        await append(marker, AppendOrigin.COORDINATOR)
    assert broker.log.last_stable_offset == broker.log.log_end_offset == 2


async def test_a_withdrawing_leader_keeps_a_partition_whose_followers_lack_acknowledged_records(
    broker,
):
    partition = broker.partition
    broker.fetch(2, 0)
    await broker.append()
    assert partition.acknowledge_early(0)
    broker.is_withdrawing, broker.now_s = True, 2
    broker.fetch(3, 0)
    assert not broker.proposals
    partition.check_followers()
    assert partition.unfit_successors() == [2]
    broker.respond(accept=True)
    assert (partition.info.isr, partition.unfit_successors()) == ((1,), [])
    await broker.append()
    assert partition.acknowledge_early(1)

    broker.fetch(2, 2)
    await broker.append()
    assert (partition.maximal_isr, partition.acknowledge_early(2)) == ((1, 2), False)


async def test_unacknowledged_records_do_not_hold_up_a_withdrawal(broker):
    broker.fetch(2, 0)
    await broker.append()
    broker.is_withdrawing, broker.now_s = True, 2
    assert not broker.partition.acknowledge_early(0)
    broker.partition.check_followers()
    assert (broker.proposals, broker.partition.unfit_successors()) == ([], [])
