"""A coordinator's record of completed transactions."""

from dataclasses import replace

import pytest
from aquifer_broker.transactions import transitions
from aquifer_broker.transactions.last_ended import (
    MAX_PARTITIONS,
    MISSED,
    Ended,
    LastEnded,
    Position,
    ended_before,
)
from aquifer_core.cluster_metadata.transactions import NO_PRODUCER, ProducerIdentity, Transaction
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


@pytest.mark.parametrize("miss", [MISSED, ended_before(4)])
@pytest.mark.parametrize("step", ["end", "end with a bump", "timeout", "fence", "initialize"])
def test_a_miss_is_kept_exactly_as_long_as_the_producer_epoch(miss, step):
    producer, committed = ProducerIdentity(7, 3), Ended(Position(0, 7), True)
    state = Transaction(transactional_id="x", producer=producer, timeout_ms=1)
    state = replace(
        state, last_ended=LastEnded(b"").encode_with({partition(0): miss, partition(1): committed})
    )
    ended = {partition(number): committed for number in range(1, 2 * MAX_PARTITIONS)}

    if step != "initialize":
        state = transitions.add(state, ended, offsets=False, cluster_version=0, now_ms=0)
    if step.startswith("end"):
        state = transitions.end(state, producer, commit=True, bump_epoch=step != "end", spare_id=8)
    elif step == "timeout":
        state = transitions.time_out(state, 8)
    else:
        state = transitions.initialize(state, NO_PRODUCER, 1, 8)
    if step != "initialize":
        state = transitions.complete(state, ended)

    record = LastEnded(state.last_ended)
    assert (state.producer == producer) == (step == "end")
    assert record.get(partition(0)) == (miss if step == "end" else None)
    assert record.get(partition(1)) == committed
