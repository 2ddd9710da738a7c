"""The model of a replacement with two attempts; the soak tests explore three."""

import builders
import pytest
from aquifer_core.remote_log.replacement import outdated_segments
from aquifer_core.segment import SegmentRewrite
from fixtures.replacement_model import PARTITION, Model, Segment, longest, newest_generations


def test_no_order_of_steps_loses_a_record_or_brings_one_back():
    assert Model().violation() > 1_000


@pytest.mark.parametrize(
    "change",
    [{"fences": False}, {"waits_for_deletions": False}, {"winners": longest}],
    ids=lambda change: next(iter(change)),
)
def test_each_rule_is_needed(change):
    assert isinstance(Model(**change).violation(), str)


def test_a_segment_is_kept_if_what_replaced_a_part_of_it_is_all_that_is_left():
    abandoned, committed = Segment(0, 1, frozenset(), 1), Segment(1, 2, frozenset(), 2)
    assert newest_generations(frozenset({abandoned, committed})) == {abandoned, committed}


def test_a_segment_of_another_lineage_is_not_replaced():
    output = builders.remote_segment(
        PARTITION, 0, 9, {0: 0, 2: 5}, rewrite=SegmentRewrite(generation=1)
    )
    own, other = (builders.remote_segment(PARTITION, 5, 9, {epoch: 5}) for epoch in (2, 1))
    assert outdated_segments([own, other, output]) == {own.segment_id.id}
