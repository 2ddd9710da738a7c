"""The attribute values of the lag gauges, and their limits."""

from aquifer_broker.lag.series import OTHER, group_label, lags_by_series
from aquifer_core.bounds.text import LAG_GROUP_ID
from aquifer_core.cluster_metadata.lag import GroupLag, LagSummary
from aquifer_core.ids import KafkaUuid

TOPIC_ID = KafkaUuid.random()


def label(other_lag=None, **lags):
    largest = tuple(GroupLag(group, TOPIC_ID, lag) for group, lag in lags.items())
    return lags_by_series(LagSummary(largest=largest, other_lag=other_lag), {TOPIC_ID: "t"})


def test_ordinary_ids_are_unchanged():
    ids = ["billing", 'a "b" \\ {ü}', "x" * LAG_GROUP_ID.most]
    assert list(map(group_label, ids)) == ids


def test_other_ids_become_short_printable_and_distinct():
    ids = ["a\n", "a\\n", "a\0", "\0" * 900, "€" * 900, "€" * 901, "x" * 256, "x" * 257]
    labels = set(map(group_label, ids))
    assert len(labels) == len(ids)
    assert all(each.isprintable() and len(each.encode()) <= LAG_GROUP_ID.most for each in labels)


def test_a_group_cannot_take_the_name_of_the_overflow():
    assert label(2, **{"(other)": 5}) == {("(other)", "t"): 5, OTHER: 2}
