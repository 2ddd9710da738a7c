"""Leader elections after broker and replica changes."""

from dataclasses import replace
from itertools import permutations

import pytest
from aquifer_broker.cluster.preferred_leaders import reclaim_leadership
from aquifer_broker.cluster.view import ClusterView
from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    ClusterUpdate,
    IsrChange,
    LogEnd,
    PartitionInfo,
    ReplicaReport,
    TopicInfo,
)
from aquifer_core.errors import (
    ConcurrentUpdateError,
    InvalidRequestError,
    NotLeaderError,
    StaleLeaderEpochError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.domain.partitions import leadership

PARTITION = PartitionInfo(
    partition=0, replicas=(1, 2, 3), isr=(1, 2), leader=1, leader_epoch=4, partition_epoch=9
)


def isr_change(isr: tuple[int, ...], partition: PartitionInfo = PARTITION) -> IsrChange:
    return IsrChange(
        topic_id=KafkaUuid.random(),
        partition=0,
        broker_id=partition.leader,
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        isr=isr,
    )


LIVE = {1: 11, 2: 12, 3: 13, 4: 14}


def report(partition, broker_id, end=None, *, live=LIVE, unclean=False, **fields):
    fields = {
        "leader_epoch": partition.leader_epoch,
        "partition_epoch": partition.partition_epoch,
    } | fields
    log_end = end and LogEnd(
        **dict(zip(("leader_epoch", "offset", "synced_epoch"), end, strict=False))
    )
    sent = ReplicaReport(topic_id=KafkaUuid.ZERO, partition=0, log_end=log_end, **fields)
    return leadership.reported(partition, broker_id, sent, live, unclean=unclean)


def restart(partition, broker_id, *, intact=False, live=LIVE):
    return leadership.registered(partition, broker_id, live, intact=intact, unclean=False)


@pytest.mark.parametrize("intact", [False, True])
def test_a_broker_restarted_within_its_lease_loses_leadership_and_isr_membership(intact):
    after = restart(PARTITION, 1, intact=intact)
    assert (after.leader, after.isr, after.leader_epoch, after.partition_epoch) == (2, (2,), 5, 10)
    after = restart(PARTITION, 2, intact=intact)
    assert (after.leader, after.isr, after.leader_epoch, after.partition_epoch) == (1, (1,), 4, 10)
    assert restart(PARTITION, 3, intact=intact) == PARTITION


def test_a_sole_replica_leads_again_under_a_new_epoch():
    sole = replace(PARTITION, replicas=(1,), isr=(1,))
    assert restart(sole, 1) == replace(
        sole, leader_epoch=5, partition_epoch=10, leader_recovering=True
    )


def test_only_an_intact_isr_member_leads_an_offline_partition():
    offline = leadership.fenced(PARTITION, {1, 2}, {3}, unclean=False)
    assert (offline.leader, offline.isr) == (NO_LEADER, (1, 2))
    offline = report(restart(offline, 1, live={1, 3}), 1, (4, 9), live={1, 3})
    offline = report(offline, 3, (4, 9), live={1, 3})
    assert (offline.leader, offline.isr) == (NO_LEADER, (2,))
    assert restart(offline, 2, intact=True).leader == 2


@pytest.mark.parametrize("deaths", list(permutations((1, 2, 3))))
def test_the_complete_log_wins_in_any_order_of_deaths_and_returns(deaths):
    ends = {1: (-1, 0), 2: (4, 80), 3: (4, 100)}
    for returns in permutations(ends):
        partition, live = replace(PARTITION, isr=(1, 2, 3)), set(ends)
        for broker_id in deaths:
            live.remove(broker_id)
            partition = leadership.fenced(partition, {broker_id}, live, unclean=False)
        for broker_id in returns:
            assert partition.leader == NO_LEADER
            live.add(broker_id)
            partition = restart(partition, broker_id, live=live)
            partition = report(partition, broker_id, ends[broker_id], live=live)
        assert (partition.leader, partition.isr, partition.log_ends) == (3, (3,), {})


@pytest.mark.parametrize(
    ("ends", "leader", "leader_epoch"),
    [
        pytest.param([(3, 900), (4, 10), (4, 9)], 2, 5, id="epoch before length"),
        pytest.param([(4, 10), (4, 10), (4, 10)], 1, 5, id="tie"),
        pytest.param([(3, 50), (-1, 0), (-1, 70)], 3, 5, id="emptied by retention"),
        pytest.param([(8, 1), (20, 2), (-1, 0)], 2, 21, id="rebuilt database"),
    ],
)
def test_log_comparison(ends, leader, leader_epoch):
    partition = leadership.recovering(PARTITION)
    for broker_id, end in enumerate(ends, 1):
        partition = report(partition, broker_id, end)
    assert (partition.leader, partition.leader_epoch) == (leader, leader_epoch)


def test_a_log_end_counts_only_for_its_leader_epoch_and_process():
    partition = leadership.recovering(PARTITION)
    assert report(partition, 1, (4, 100), leader_epoch=3) == partition
    assert restart(report(partition, 1, (4, 100)), 1).log_ends == {}


def test_a_replica_known_to_be_behind_is_awaited_only_if_the_others_are_empty():
    alone = leadership.fenced(PARTITION, {2}, {1}, unclean=False)
    assert report(restart(alone, 1, live={1}), 1, (4, 100), live={1}).leader == NO_LEADER
    assert report(alone, 1, committed_without_last_known_isr=True, partition_epoch=9) == alone
    crashed = restart(report(alone, 1, committed_without_last_known_isr=True), 1, live={1})
    assert report(crashed, 1, (4, 100), live={1}).leader == 1
    assert report(crashed, 1, (-1, 0), live={1}).leader == NO_LEADER


def test_an_unclean_election_takes_the_best_live_log():
    partition = leadership.fenced(replace(PARTITION, isr=(1,)), {1}, {2, 3}, unclean=False)
    for broker_id, end in {2: (4, 5), 3: (4, 6)}.items():
        partition = report(partition, broker_id, end, live={2, 3})
    assert partition.leader == NO_LEADER
    for rule in (leadership.reconfigured, leadership.elected_by_type):
        after = rule(partition, {2, 3}, unclean=True)
        assert (after.leader, after.isr) == (3, (3,))


async def test_a_rebuilt_partition_without_a_home_breaks_no_election():
    homeless = replace(PARTITION, replicas=(), isr=(), leader=NO_LEADER)
    for unclean in (False, True):
        with pytest.raises(NotLeaderError):
            leadership.elected_by_type(homeless, {1}, unclean=unclean)
    topic = TopicInfo(topic_id=KafkaUuid.random(), name="t", partitions=(homeless,))
    (view := ClusterView()).apply(ClusterUpdate(version=1, is_snapshot=True, topics=(topic,)))
    await reclaim_leadership(1, view, metadata=None)


def test_a_replica_on_a_failed_disk_gives_up_leadership_and_cannot_rejoin():
    after = report(PARTITION, 1, offline=True)
    assert (after.leader, after.isr, after.offline_replicas) == (2, (2,), (1,))
    with pytest.raises(ConcurrentUpdateError):
        leadership.with_isr(after, isr_change((1, 2), after), LIVE)
    assert restart(after, 1).offline_replicas == ()


def test_a_fetch_by_a_previous_process_does_not_admit_a_replica():
    change = isr_change((1, 2, 3))
    with pytest.raises(ConcurrentUpdateError):
        leadership.with_isr(PARTITION, replace(change, broker_epochs={3: 7}), LIVE)
    after = leadership.with_isr(PARTITION, replace(change, broker_epochs={3: 13}), LIVE)
    assert after.isr == (1, 2, 3)


def test_cancelling_restores_the_original_replicas_unless_records_would_be_lost():
    moving = leadership.reassigned(PARTITION, (4, 3), LIVE)
    assert (moving.adding_replicas, moving.removing_replicas) == ((4,), (1, 2))
    assert leadership.reassignment_cancelled(moving, LIVE) == replace(PARTITION, partition_epoch=11)
    with pytest.raises(InvalidRequestError):
        leadership.reassignment_cancelled(replace(moving, isr=(4,), leader=4), LIVE)


def test_a_reassignment_never_removes_the_only_in_sync_replicas():
    assert leadership.reassigned(PARTITION, (3,), LIVE).replicas == (3, 1, 2)


def test_an_election_prefers_the_first_replica_and_is_idempotent() -> None:
    moved = replace(PARTITION, leader=2)
    changed = leadership.elected(moved, {1, 2}, unclean=False)
    assert (changed.leader, changed.leader_epoch) == (1, 5)
    assert leadership.elected(PARTITION, {1, 2}, unclean=False) == PARTITION
    with pytest.raises(NotLeaderError):
        leadership.elected(PARTITION, {3}, unclean=False)
    unclean = leadership.elected(PARTITION, {3}, unclean=True)
    assert (unclean.leader, unclean.isr) == (3, (3,))


def test_only_leader_changes_isr_and_only_once() -> None:
    change = isr_change((1, 2, 3))
    changed = leadership.with_isr(PARTITION, change, LIVE)
    assert changed == replace(PARTITION, isr=(1, 2, 3), partition_epoch=10)
    assert leadership.with_isr(changed, change, LIVE) == changed, "a repeat changes nothing"
    for wrong, error in [
        (replace(change, broker_id=2), NotLeaderError),
        (replace(change, leader_epoch=5), NotLeaderError),
        (replace(change, leader_epoch=3), StaleLeaderEpochError),
        (replace(change, partition_epoch=8), ConcurrentUpdateError),
        (replace(change, isr=(2, 3)), InvalidRequestError),
        (replace(change, isr=(1, 7)), InvalidRequestError),
        (replace(change, isr=()), InvalidRequestError),
    ]:
        with pytest.raises(error):
            leadership.with_isr(PARTITION, wrong, LIVE)


def test_dead_replica_cannot_join_isr() -> None:
    with pytest.raises(ConcurrentUpdateError, match="not alive"):
        leadership.with_isr(PARTITION, isr_change((1, 2, 3)), {1, 2})


def test_a_reassignment_ends_when_its_targets_are_in_sync() -> None:
    moving = leadership.reassigned(PARTITION, (4, 3), LIVE)
    assert (moving.replicas, moving.isr, moving.leader) == ((4, 3, 1, 2), (1, 2), 1)
    half = leadership.with_isr(moving, isr_change((1, 2, 3), moving), LIVE)
    assert half.replicas == (4, 3, 1, 2)
    done = leadership.with_isr(half, isr_change((1, 2, 3, 4), half), LIVE)
    assert (done.replicas, done.isr, done.leader) == ((4, 3), (4, 3), 4)
    assert (done.leader_epoch, done.target_replicas) == (5, ())


def test_a_reassignment_to_in_sync_replicas_is_done_at_once() -> None:
    done = leadership.reassigned(PARTITION, (2, 1), {1, 2})
    assert (done.replicas, done.isr, done.leader, done.leader_epoch) == ((2, 1), (2, 1), 1, 4)


@pytest.mark.parametrize(
    ("epoch", "ends", "winner"),
    [
        pytest.param(4, [(2, 6), (1, 6, 3), (1, 6)], 2, id="inherited record committed"),
        pytest.param(5, [(2, 6), (1, 6, 3), (1, 6)], 2, id="successor never started"),
        pytest.param(4, [(2, 6), (1, 6, 3), (-1, 0)], 2, id="follower wiped"),
        pytest.param(4, [(2, 6), (1, 6, 3), (3, 7)], 3, id="leader lost its own records"),
        pytest.param(4, [(1, 5, 2), (-1, 0), (1, 6, 3)], 3, id="wiped after an empty epoch"),
        pytest.param(5, [(-1, 0), (1, 6, 3), (2, 6, 4)], 3, id="later leader wiped"),
    ],
)
def test_log_comparison_considers_epochs_without_records(epoch, ends, winner):
    partition = leadership.recovering(replace(PARTITION, leader_epoch=epoch))
    for broker_id, end in enumerate(ends, 1):
        partition = report(partition, broker_id, end)
    assert partition.leader == winner


ONLY = PartitionInfo(partition=0, replicas=(1,), isr=(1,), leader=1, leader_epoch=4)


def test_handovers_within_the_isr_need_no_recovery():
    assert not restart(PARTITION, 1).leader_recovering
    assert not leadership.fenced(PARTITION, {1}, {2, 3}, unclean=False).leader_recovering
    assert not restart(ONLY, 1, intact=True).leader_recovering


def test_every_other_way_to_lead_begins_with_a_recovery():
    offline = leadership.fenced(PARTITION, {1, 2}, {3}, unclean=False)
    compared = restart(restart(offline, 1, live={1, 3}), 2)
    for broker_id in (1, 2, 3):
        compared = report(compared, broker_id, (4, broker_id))
    for after, leader in (
        (leadership.elected(offline, {3}, unclean=True), 3),
        (report(offline, 3, (4, 7), live={3}, unclean=True), 3),
        (compared, 3),
        (restart(ONLY, 1), 1),
        (restart(report(ONLY, 1, offline=True), 1, intact=True), 1),
    ):
        assert (after.leader, after.leader_recovering) == (leader, True)


def test_a_recovery_lasts_until_the_current_leader_reports_where_it_resumes():
    crashed = restart(ONLY, 1)
    stopped = leadership.fenced(crashed, {1}, set(), unclean=False)
    back = restart(stopped, 1, intact=True)
    assert back.leader_recovering
    assert report(back, 1, resume_offset=0, leader_epoch=crashed.leader_epoch) == back
    assert not report(back, 1, resume_offset=0).leader_recovering
    replicated = replace(PARTITION, leader_recovering=True)
    assert report(replicated, 2, resume_offset=0) == replicated


def test_a_leader_of_an_older_release_ends_its_recovery_by_changing_the_isr():
    before = replace(PARTITION, leader_recovering=True)
    assert not leadership.with_isr(before, isr_change((1, 2, 3)), LIVE).leader_recovering
