"""Which segments Apache Kafka's retention counts. tests/e2e/kafka_plugin/test_why.py compares verdicts with Kafka."""

from dataclasses import replace

import builders
from aquifer_admin.apache.retention import counted_bytes, is_in_lineage


def segment(start, end, epoch=0):
    made = builders.remote_segment(builders.topic_id_partition("t"), start, end)
    return replace(made, segment_size_bytes=end - start + 1, segment_leader_epochs={epoch: start})


def test_records_that_two_leaders_have_copied_count_once():
    segments = [segment(0, 3), segment(4, 8), segment(4, 17), segment(9, 13), segment(14, 20)]
    assert counted_bytes(segments, highest_offset=17) == 14


def test_the_leader_may_have_returned_to_an_earlier_epochs_records():
    lineage = {0: 0, 2: 8}
    assert is_in_lineage(segment(4, 7), lineage)
    assert not is_in_lineage(segment(4, 5, epoch=1), lineage)
    assert not is_in_lineage(segment(6, 8), lineage)
    assert is_in_lineage(segment(4, 5, epoch=1), {})
