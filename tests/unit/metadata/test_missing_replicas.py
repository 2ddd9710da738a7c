"""Elections while a broker lacks the log that the cluster has recorded."""

from dataclasses import replace

import pytest
from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    UNKNOWN_DIRECTORY,
    BrokerInfo,
    LogEnd,
    PartitionInfo,
    ReplicaReport,
)
from aquifer_core.errors import NotLeaderError
from aquifer_core.ids import KafkaUuid
from aquifer_core.upgrade.level import ClusterLevel
from aquifer_metadata.domain.partitions import leadership

LIVE = (1, 2, 3)
SINGLE = PartitionInfo(partition=0, replicas=(1,), isr=(1,), leader=1, directories={1: "a"})
CRASHED = PartitionInfo(
    partition=0,
    replicas=LIVE,
    isr=(),
    last_known_isr=(1, 2),
    leader=NO_LEADER,
    leader_epoch=4,
    directories={1: "a", 2: "b", 3: "c"},
)


def report(partition, broker_id, *, unclean=False, **said):
    said = ReplicaReport(
        topic_id=KafkaUuid.ZERO,
        partition=0,
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        **said,
    )
    return leadership.reported(partition, broker_id, said, LIVE, unclean=unclean, known_end=100)


def miss(partition, broker_id, **election):
    return report(partition, broker_id, offline=True, is_missing=True, **election)


def end_at(partition, broker_id, offset):
    return report(partition, broker_id, log_end=LogEnd(leader_epoch=3, offset=offset))


def give_up(partition, broker_id):
    return leadership.given_up(partition, broker_id, LIVE, unclean=False)


def test_a_directory_is_recorded_within_the_partition_epoch():
    assert report(SINGLE, 1, directory="b") == replace(SINGLE, directories={1: "b"})


@pytest.mark.parametrize("unclean", [False, True])
def test_the_only_replica_waits_for_its_log(unclean):
    offline = miss(SINGLE, 1, unclean=unclean)
    assert (offline.leader, offline.missing_replicas) == (NO_LEADER, {1: 100})
    with pytest.raises(NotLeaderError):
        leadership.elected(offline, LIVE, unclean=True)

    back = leadership.registered(offline, 1, LIVE, intact=False, unclean=unclean)
    assert (back.leader, back.directories, back.min_resume_offset) == (1, {1: "a"}, 0)
    assert give_up(back, 1) == back


def test_a_log_that_is_given_up_resumes_above_the_known_offsets():
    resuming = give_up(miss(SINGLE, 1), 1)
    assert (resuming.leader, resuming.leader_recovering, resuming.directories) == (1, True, {})
    assert resuming.min_resume_offset == 100
    assert miss(resuming, 1) == resuming, "a late report"
    assert report(resuming, 1, resume_offset=100).min_resume_offset == 0


LED = replace(CRASHED, isr=(2,), last_known_isr=(1,), leader=2)


def is_released(state):
    waiting = state.offline_replicas or state.missing_replicas or state.last_known_isr
    return not waiting and 1 not in state.directories


def test_a_follower_is_released_once_the_leader_has_flushed():
    waiting = miss(LED, 1)
    assert (waiting.missing_replicas, waiting.last_known_isr) == ({1: 100}, (1,))
    assert give_up(waiting, 1) == waiting
    assert report(waiting, 3, is_flushed=True) == waiting
    later = replace(waiting, partition_epoch=waiting.partition_epoch + 1)
    early = ReplicaReport(
        topic_id=KafkaUuid.ZERO,
        partition=0,
        leader_epoch=waiting.leader_epoch,
        partition_epoch=waiting.partition_epoch,
        is_flushed=True,
    )
    assert leadership.reported(later, 2, early, LIVE, unclean=False) == later

    assert is_released(report(waiting, 2, is_flushed=True))


def test_a_leader_of_the_previous_release_is_not_asked_to_flush():
    assert is_released(miss(replace(LED, directories={1: "a"}), 1))


def test_a_missing_log_counts_if_its_leader_had_lost_power():
    state = leadership.fenced(miss(LED, 1), {2}, (1, 3), unclean=False)
    state = leadership.registered(state, 2, LIVE, intact=False, unclean=False)
    state = end_at(end_at(state, 2, 60), 3, 50)
    assert state.leader == NO_LEADER

    state = leadership.registered(state, 1, LIVE, intact=True, unclean=False)
    assert end_at(state, 1, 100).leader == 1


@pytest.mark.parametrize(
    ("ends", "leader"),
    [({2: 100, 3: 50}, 2), ({2: 99, 3: 50}, NO_LEADER), ({3: 100}, NO_LEADER)],
    ids=["complete", "short", "not in sync"],
)
def test_only_a_complete_former_member_stands_in(ends, leader):
    state = miss(CRASHED, 1)
    for broker_id, offset in ends.items():
        state = end_at(state, broker_id, offset)
    assert (state.leader, state.missing_replicas) == (leader, {1: 100})
    assert state.min_resume_offset == 0


def test_every_missing_member_must_be_given_up():
    state = end_at(miss(miss(CRASHED, 1), 2), 3, 50)
    state = end_at(give_up(state, 1), 1, 0)
    assert state.leader == NO_LEADER
    state = end_at(give_up(state, 2), 2, 0)
    assert (state.leader, state.min_resume_offset) == (3, 100)


def test_a_log_that_made_room_is_not_awaited():
    assert report(SINGLE, 1, offline=True, is_erased=True).directories == {}


def broker(*log_dirs, is_old=False):
    level = ClusterLevel.RELEASE_0_7 if is_old else ClusterLevel.RELEASE_0_8
    return BrokerInfo(broker_id=1, incarnation="", log_dirs=log_dirs, level=level)


@pytest.mark.parametrize(
    ("former", "dirs", "state", "is_awaited"),
    [
        (broker("a", is_old=True), "a", {}, False),
        (broker("a", is_old=True), "ab", {}, False),
        (broker("a", UNKNOWN_DIRECTORY, is_old=True), "ab", {}, False),
        (broker("a", is_old=True), "b", {}, True),
        (broker("a", is_old=True), "a", {"offline_replicas": (1,)}, True),
        (broker("a", "b"), "a", {}, True),
        (broker("a"), "b", {"leader": NO_LEADER}, False),
    ],
)
def test_an_unreported_log_is_awaited_only_if_a_directory_is_gone(former, dirs, state, is_awaited):
    after = leadership.succeeded(replace(SINGLE, directories={}, **state), former, broker(*dirs))
    assert after.directories == ({1: UNKNOWN_DIRECTORY} if is_awaited else {})


def test_a_rollback_to_an_older_release_forgets_the_directory():
    assert leadership.succeeded(SINGLE, broker("a"), broker("a", is_old=True)).directories == {}
