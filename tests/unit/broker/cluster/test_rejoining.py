"""A broker is ready once it is back in every ISR that can take it."""

from dataclasses import replace

import pytest
from aquifer_broker.cluster.rejoining import Rejoining
from aquifer_broker.cluster.view import ClusterView
from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    BrokerInfo,
    ClusterUpdate,
    PartitionInfo,
    TopicInfo,
)
from aquifer_core.ids import KafkaUuid

TOPIC_ID = KafkaUuid.random()
BEHIND = PartitionInfo(partition=0, replicas=(1, 2, 3), isr=(2, 3), leader=2)
IN_SYNC = replace(BEHIND, isr=(1, 2, 3))
LEADERLESS = replace(BEHIND, isr=(), leader=NO_LEADER)


class FirstBroker:
    def __init__(self):
        self.view = ClusterView("own")
        self._rejoining = Rejoining(1, self.view)

    def is_ready_with(self, *partitions, dead=(), epoch=7, incarnation="own"):
        brokers = tuple(
            BrokerInfo(
                broker_id=each,
                incarnation=incarnation if each == 1 else "other",
                broker_epoch=epoch,
                alive=each not in dead,
            )
            for each in (1, 2, 3)
        )
        topics = (TopicInfo(topic_id=TOPIC_ID, name="t", partitions=partitions),)
        self.view.apply(
            ClusterUpdate(
                version=self.view.version + 1,
                is_snapshot=True,
                brokers=brokers,
                topics=topics if partitions else (),
            )
        )
        return self._rejoining.is_complete()


def test_it_waits_for_its_last_isr():
    broker = FirstBroker()
    assert not broker.is_ready_with(IN_SYNC, replace(BEHIND, partition=1))
    assert broker.is_ready_with(IN_SYNC, replace(IN_SYNC, partition=1))


def test_the_isrs_of_its_previous_process_do_not_count():
    broker = FirstBroker()
    assert not broker.is_ready_with(IN_SYNC, epoch=3, incarnation="previous")
    assert not broker.is_ready_with(BEHIND)


@pytest.mark.parametrize(
    ("partition", "dead"),
    [
        (LEADERLESS, (3,)),
        (replace(LEADERLESS, isr=(3,)), (3,)),
        (replace(LEADERLESS, offline_replicas=(3,)), ()),
        (replace(BEHIND, leader_recovering=True), ()),
        (replace(BEHIND, offline_replicas=(1,)), ()),
    ],
)
def test_a_partition_that_it_cannot_join_counts_only_once_it_can(partition, dead):
    broker = FirstBroker()
    assert broker.is_ready_with(partition, dead=dead)
    assert not broker.is_ready_with(BEHIND)
    assert broker.is_ready_with(IN_SYNC)


def test_it_waits_for_an_election_that_has_all_its_replicas():
    assert not FirstBroker().is_ready_with(LEADERLESS)


def test_it_does_not_wait_for_other_followers():
    assert FirstBroker().is_ready_with(replace(BEHIND, isr=(1, 2)), dead=(3,))


def test_it_does_not_wait_for_a_replica_that_is_being_added():
    moving = replace(BEHIND, original_replicas=(2, 3), target_replicas=(1, 2))
    assert FirstBroker().is_ready_with(moving)


@pytest.mark.parametrize("left", [(), (replace(BEHIND, replicas=(2, 3)),)])
def test_the_wait_ends_with_the_replica(left):
    broker = FirstBroker()
    assert not broker.is_ready_with(BEHIND)
    assert broker.is_ready_with(*left)


def test_only_a_lost_lease_makes_it_wait_again():
    broker = FirstBroker()
    assert broker.is_ready_with(IN_SYNC)
    assert broker.is_ready_with(BEHIND)
    assert not broker.is_ready_with(BEHIND, dead=(1,))
    assert not broker.is_ready_with(BEHIND, epoch=9)
    assert broker.is_ready_with(IN_SYNC, epoch=9)
