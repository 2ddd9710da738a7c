"""The attribute values of the lag gauges, and their limits."""

from aquifer_broker.lag.series import OTHER, KnownSeries, group_label
from aquifer_core.bounds.text import LAG_GROUP_ID
from aquifer_core.cluster_metadata.lag import GroupLag, LagSummary
from aquifer_core.ids import KafkaUuid

TOPIC_ID = KafkaUuid.random()


def label(known, other_lag=None, **lags):
    largest = tuple(GroupLag(group, TOPIC_ID, lag) for group, lag in lags.items())
    return known.label(LagSummary(largest=largest, other_lag=other_lag), {TOPIC_ID: "t"})


def test_ordinary_ids_are_unchanged():
    ids = ["billing", 'a "b" \\ {ü}', "x" * LAG_GROUP_ID.most]
    assert list(map(group_label, ids)) == ids


def test_other_ids_become_short_printable_and_distinct():
    ids = ["a\n", "a\\n", "a\0", "\0" * 900, "€" * 900, "€" * 901, "x" * 256, "x" * 257]
    labels = set(map(group_label, ids))
    assert len(labels) == len(ids)
    assert all(each.isprintable() and len(each.encode()) <= LAG_GROUP_ID.most for each in labels)


def test_a_group_cannot_take_the_name_of_the_overflow():
    assert label(KnownSeries(), 2, **{"(other)": 5}) == {("(other)", "t"): 5, OTHER: 2}


def test_short_lived_groups_end_up_in_the_overflow_and_no_lag_is_lost():
    known = KnownSeries(max_series=4)
    assert label(known, a=0, b=0, c=0) == {("a", "t"): 0, ("b", "t"): 0, OTHER: 0}
    assert label(known, d=9, e=8) == {("d", "t"): 9, ("e", "t"): 8}
    assert label(known, 1, f=7, a=6, g=5) == {("a", "t"): 6, OTHER: 13}
