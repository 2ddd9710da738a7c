"""A coordinator's record of completed transactions."""

from aquifer_broker.transactions.last_ended import MAX_PARTITIONS, Ended, LastEnded, Position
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
