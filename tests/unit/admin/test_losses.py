"""Counts the records that a change of retention deletes at once."""

import builders
import pytest
from aquifer.broker.v1 import broker_log_service_pb2 as broker_pb2
from aquifer_admin.cluster.retention import Limit
from aquifer_admin.trash.losses import Loss, outline
from aquifer_rpc.convert import tip_to_pb
from aquifer_rpc.convert.broker_log import log_description_from_pb

NOW_MS = 1000
DAY_MS = 86_400_000
WHERE = builders.topic_id_partition()


def remote(start, end, timestamp_ms):
    return builders.remote_segment(
        WHERE, start, end, segment_size_bytes=100, max_timestamp_ms=timestamp_ms
    )


def leader(start, end, *, rolled=(), active_bytes=0):
    message = broker_pb2.LogDescription(
        topic_id_partition=tip_to_pb(WHERE),
        log_start_offset=start,
        log_end_offset=end,
        segments=[
            broker_pb2.RolledSegment(end_offset=last, size_bytes=100, max_timestamp_ms=timestamp_ms)
            for last, timestamp_ms in rolled
        ],
        local_only_bytes=100 * len(rolled) + active_bytes,
        active_segment={"max_timestamp_ms": 900} if active_bytes else None,
    )
    return log_description_from_pb(message)


LOG = outline(
    [remote(0, 9, 100), remote(10, 19, 500)], leader(5, 35, rolled=[(29, 300)], active_bytes=50)
)


@pytest.mark.parametrize(
    ("limit", "start"),
    [
        (Limit(), 5),
        (Limit(age_ms=900), 5),
        (Limit(age_ms=899), 10),
        (Limit(age_ms=600), 10),  # a newer segment protects an older one behind it
        (Limit(age_ms=400), 30),
        (Limit(age_ms=0), 35),
        (Limit(size_bytes=251), 5),
        (Limit(size_bytes=250), 10),
        (Limit(size_bytes=0), 35),
        (Limit(age_ms=600, size_bytes=150), 30),
    ],
)
def test_whole_segments_go_from_the_oldest_until_one_is_within_both_limits(limit, start):
    assert LOG.start_under(limit, NOW_MS) == start


def test_second_copies_and_segments_below_the_log_start_do_not_count():
    segments = [remote(0, 9, 1), remote(10, 29, 1), remote(10, 19, 1), remote(20, 29, 1)]

    log = outline(segments, leader(10, 30))

    assert (log.start_offset, log.tiered_until) == (10, 30)
    assert [each.end_offset for each in log.spans] == [30]


@pytest.mark.parametrize(
    ("segments", "log", "bounds"),
    [([], leader(7, 7), (7, 7)), ([], None, (0, 0)), ([remote(10, 19, 1)], None, (10, 20))],
)
def test_a_partition_without_records_or_without_a_leader_has_bounds(segments, log, bounds):
    found = outline(segments, log)

    assert (found.start_offset, found.end_offset) == bounds
    assert found.start_under(Limit(age_ms=0), NOW_MS) == found.end_offset


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"records": 10}, "`aquifer trash restore t --as t-restored` can bring them back for 1d"),
        (
            {"records": 10, "is_whole_topic": True},
            "all 10 records of t now. `aquifer trash restore t` can bring them back",
        ),
        ({"records": 4, "final_records": 4}, "4 of the 10 records of t now. That cannot be undone"),
        ({"records": 4, "final_records": 1}, "can bring 3 of them back"),
        ({"unknown_partitions": 2}, "2 partitions of t that could not be counted"),
    ],
)
def test_the_question_says_what_can_be_undone(fields, words):
    assert words in Loss(topic="t", total_records=10, grace_ms=DAY_MS, **fields).text


def test_nothing_is_asked_if_nothing_is_lost():
    assert Loss(topic="t", total_records=10).text is None
