"""When a read replica resets a consumer, sends it back, or lets it wait."""

import itertools

import pytest
from aquifer_broker.hosting.source_log import MeasuredEnd, SourceLog
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochEntry

NOW = itertools.count(100).__next__


def follow(log, end, lineage=((0, 0),), later=()):
    leader_epoch = max(epoch for epoch, _ in (*lineage, *later))
    tiered = SourceRange(0, end, lineage[-1][0], leader_epoch=leader_epoch, later_epochs=later)
    log.follow(tiered, [LeaderEpochEntry(*entry) for entry in lineage])
    return log


def new_log(end=30, **epochs):
    return follow(SourceLog(TopicIdPartition(KafkaUuid.random(), "orders", 0), NOW), end, **epochs)


def test_only_an_end_measured_after_the_consumer_came_resets_it():
    log, consumer = new_log(), {}
    log.measured(MeasuredEnd(0, 35, NOW()))
    assert not any(log.is_lost(consumer, 40) for _ in range(1000))
    assert log.needs_end
    log.measured(MeasuredEnd(0, 39, NOW()))
    assert not log.needs_end
    assert log.is_lost(consumer, 40)
    assert not log.is_lost({}, 40), "the source may have grown for a later consumer"


def test_a_verdict_holds_until_the_consumer_is_told_even_if_its_offset_gets_tiered():
    log, consumer = new_log(), {}
    log.is_lost(consumer, 40)
    log.measured(MeasuredEnd(0, 35, NOW()))
    follow(log, 60)
    assert log.is_lost(consumer, 40)
    assert log.is_lost(consumer, 40)
    log.was_reset(consumer)
    assert not log.is_lost(consumer, 40)


def test_tiered_and_confirmed_offsets_ask_the_source_nothing():
    log, doubts = new_log(), []
    log.on_doubt = lambda: doubts.append(1)
    assert not log.is_lost({}, 30)
    log.measured(MeasuredEnd(0, 40, NOW()))
    assert not log.is_lost({}, 40)
    assert not doubts


def test_the_end_of_a_replaced_leader_neither_resets_nor_confirms():
    log, consumer = new_log(later=((1, 32),)), {}
    log.is_lost(consumer, 40)
    log.measured(MeasuredEnd(0, 32, NOW()))
    assert not log.is_lost(consumer, 40)
    log.measured(MeasuredEnd(1, 45, NOW()))
    assert not log.is_lost(consumer, 40)
    follow(log, 30, later=((2, 31),))
    assert not log.is_lost(consumer, 40)
    log.measured(MeasuredEnd(2, 33, NOW()))
    assert log.is_lost(consumer, 40)


@pytest.mark.parametrize(("offset", "is_lost"), [(20, True), (30, True), (0, False), (45, False)])
def test_a_position_in_a_deleted_topic_is_lost_even_if_the_new_one_is_longer(offset, is_lost):
    consumer = {}
    new_log(30).is_lost(consumer, 20)
    again = new_log(100, lineage=((0, 0), (1, 3)))
    assert again.checked_epoch_end(consumer, 0) == (0, LONG_MAX)
    assert again.is_lost(consumer, offset) is is_lost


def test_an_unclean_election_beyond_the_tiered_end_truncates_or_resets():
    log, checking, plain = new_log(38, lineage=((0, 0), (1, 8))), {}, {}
    for consumer in (checking, plain):
        log.is_lost(consumer, 37)
    follow(log, 15, later=((2, 17),))
    log.measured(MeasuredEnd(2, 60, NOW()))
    assert log.checked_epoch_end(checking, 1) == (0, 17)
    assert log.checked_epoch_end(checking, 2) == (2, LONG_MAX)
    assert not log.is_lost(checking, 17)
    assert log.is_lost(plain, 37)


@pytest.mark.parametrize("offset", [30, 40])
def test_a_clean_election_resets_nobody(offset):
    log, consumer = new_log(), {}
    log.is_lost(consumer, offset)
    follow(log, 30, later=((1, 30),))
    assert not log.is_lost(consumer, offset)


@pytest.mark.parametrize(("leader_epoch", "expected"), [(0, (-1, -1)), (3, (3, LONG_MAX))])
def test_an_unheard_of_epoch_is_unknown_until_the_leader_has_been_asked(leader_epoch, expected):
    log, consumer = new_log(), {}
    log.measured(MeasuredEnd(0, 35, NOW()))
    assert log.checked_epoch_end(consumer, 3) is None
    assert log.checked_epoch_end(consumer, 3) is None
    log.measured(MeasuredEnd(leader_epoch, 35, NOW()))
    assert log.checked_epoch_end(consumer, 3) == expected


def test_an_epoch_that_began_among_deleted_records_resets_nobody():
    log, consumer = new_log(), {}
    log.follow(SourceRange(15, 15, 0, leader_epoch=1), [])
    log.is_lost(consumer, 15)
    log.follow(SourceRange(15, 20, 1, leader_epoch=1), [LeaderEpochEntry(1, 12)])
    assert not log.is_lost(consumer, 15)
