"""A coordinator's record of completed transactions."""

import pytest
from aquifer_broker.transactions.last_ended import (
    MAX_PARTITIONS,
    Ended,
    LastEnded,
    Missed,
    Position,
)
from aquifer_core.cluster_metadata.transactions import ProducerIdentity
from aquifer_core.ids import KafkaUuid, TopicIdPartition

TOPIC_ID = KafkaUuid.random()


def partition(number):
    return TopicIdPartition(TOPIC_ID, "t", number)


def test_the_record_forgets_the_partitions_used_longest_ago():
    old, new = Ended(Position(1, 2**40), None), Ended(Position(2, 0), True)
    record = LastEnded(b"")
    for ended in (
        {partition(0): old, partition(1): old},
        {partition(number): old for number in range(2, MAX_PARTITIONS)},
        {partition(0): new, partition(MAX_PARTITIONS): new},
    ):
        record = LastEnded(record.encode_with(ended))

    found = [record.get(partition(number)) for number in (0, 1, 2, MAX_PARTITIONS)]
    assert found == [new, None, old, new]


def test_a_transaction_with_more_partitions_is_recorded_whole():
    aborted = Ended(Position(0, 7), False)
    ended = {partition(number): aborted for number in range(2 * MAX_PARTITIONS)}

    record = LastEnded(LastEnded(b"").encode_with(ended))

    assert {each: record.get(each) for each in ended} == ended


@pytest.mark.parametrize("epoch", [3, 4])
def test_a_missed_marker_is_kept_as_long_as_its_producer_epoch(epoch):
    """The other entries have the numbers of the producer, but as a position."""
    missed, committed = Missed(ProducerIdentity(7, 3), False), Ended(Position(3, 7), True)
    record = LastEnded(b"")
    for ended in (
        {partition(0): committed},
        {partition(0): missed},
        {partition(number): committed for number in range(1, 2 * MAX_PARTITIONS)},
    ):
        record = LastEnded(record.encode_with(ended, ProducerIdentity(7, epoch)))

    assert record.missed(partition(0)) == (missed if epoch == 3 else None)
    assert record.get(partition(0)) is None


def test_a_missed_marker_stands_beside_the_last_outcome_until_one_arrives():
    missed, committed = Missed(ProducerIdentity(7, 3), True), Ended(Position(0, 7), True)
    record = LastEnded(LastEnded(b"").encode_with({partition(0): committed}))
    record = LastEnded(record.encode_with({partition(0): missed}))
    assert (record.get(partition(0)), record.missed(partition(0))) == (committed, missed)

    for data in (
        record.encode_with({partition(0): committed}),
        record.encode_delivered([partition(0)], {}),
    ):
        assert (LastEnded(data).get(partition(0)), LastEnded(data).missed(partition(0))) == (
            committed,
            None,
        )
    deleted_again = record.encode_delivered([partition(0)], {partition(0): missed})
    assert LastEnded(deleted_again).missed(partition(0)) == missed
