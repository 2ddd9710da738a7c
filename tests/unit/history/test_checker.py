"""The history checker names every kind of violation."""

import pytest
from history.checker import History, given_up, transaction_violations, violations


@pytest.mark.parametrize(
    ("acknowledged", "consumed", "log", "expected"),
    [
        ([(0, 0), (None, 2)], [(0, 0), (1, 2)], [0, 2, 3], {}),
        ([(0, 0), (1, 1)], [], [0, 2], {"lost": [(1, 1)]}),
        ([(1, 1)], [], [1], {"moved": [(1, 1)]}),
        ([], [], [0, 0], {"duplicated": [(0, 0), (1, 0)]}),
        ([], [], [1, 0], {"reordered": [(1, 0)]}),
        ([], [], [9], {"never sent": [(0, 9)]}),
        ([], [(0, 0)], [1], {"dirty read": [(0, 0)]}),
        ([], [(0, 0), (0, 0)], [0], {"consumer rewound": [(0, 0)]}),
        ([], [(1, 1)], [0, 1], {"consumer skipped": [(0, 0)]}),
    ],
)
def test_violations(acknowledged, consumed, log, expected):
    assert violations(History(4, acknowledged, consumed), list(enumerate(log))) == expected


@pytest.mark.parametrize(
    ("logs", "offset", "expected"),
    [
        ([[0, 2], [0, 2]], 3, {}),
        ([[0, 1], [0, 1]], 2, {"aborted read": [1]}),
        ([[0, 2], [2]], 3, {"torn transaction": [0]}),
        ([[0], [0]], 2, {"torn offset commit": [2]}),
    ],
)
def test_transaction_violations(logs, offset, expected):
    assert transaction_violations([list(enumerate(each)) for each in logs], {1}, offset) == expected


def after_a_disaster(resumed_at):
    """Values 0 to 4 were acknowledged, 2 to 4 were at risk, and 5 and 6 followed at `resumed_at`."""
    acknowledged = [*enumerate(range(5)), *enumerate((5, 6), resumed_at)]
    return History(7, acknowledged, at_risk=[range(2, 5)])


@pytest.mark.parametrize(
    ("resumed_at", "log", "expected"),
    [
        (2, [0, 1, 5, 6], {}),
        (3, [0, 1, 2, 5, 6], {}),
        (5, [0, 1, 2, 3, 4, 5, 6], {}),
        (1, [0, 5, 6], {"lost": [(1, 1)]}),
        (2, [0, 1, 5], {"lost": [(3, 6)]}),
        (2, [0, 1, 2, 6], {"lost": [(2, 5)], "given-up record shown": [(2, 2)]}),
        (3, [0, 1, 3, 5, 6], {"moved": [(3, 3)], "hole": [(2, 2)]}),
    ],
)
def test_a_disaster_excuses_only_the_end_that_was_at_risk(resumed_at, log, expected):
    assert violations(after_a_disaster(resumed_at), list(enumerate(log))) == expected


def test_given_up_counts_only_what_is_missing_within_the_bound():
    assert given_up(after_a_disaster(3), [(1, 1), (2, 2), (3, 5)]) == [(3, 3), (4, 4)]


@pytest.mark.parametrize(
    ("on_disk_until", "tiered_until", "expected"),
    [(1, 0, 1), (1, 13, 4), (1, 14, 5), (5, 12, 5), (1, 11, 1)],
)
def test_records_are_safe_if_tiered_or_on_the_surviving_disk(on_disk_until, tiered_until, expected):
    history = History(6, [(10, 0), (11, 1), (None, 2), (12, 3), (13, 4), (14, 5)])
    assert history.safe_until(on_disk_until, tiered_until) == expected


_BEFORE = [(offset, offset, 0) for offset in range(5)]


@pytest.mark.parametrize(
    ("deliveries", "expected"),
    [
        ([*_BEFORE, (3, 6, 1), (2, 5, 1), (2, 5, 1)], {}),
        (_BEFORE, {"share group skipped": [(2, 5), (3, 6)]}),
        ([*_BEFORE[1:], (2, 5, 1), (3, 6, 1)], {"share group skipped": [(0, 0)]}),
        ([*_BEFORE, (2, 5, 1), (3, 6, 1), (4, 4, 1)], {"share group dirty read": [(4, 4)]}),
        ([*_BEFORE, (2, 5, 1), (3, 6, 1), (9, 1, 0)], {"share group dirty read": [(9, 1)]}),
    ],
)
def test_a_group_gets_every_record_at_reused_offsets_and_none_that_was_given_up(
    deliveries, expected
):
    history = after_a_disaster(resumed_at=2)
    history.delivered["share group"] = deliveries
    assert violations(history, list(enumerate([0, 1, 5, 6]))) == expected


@pytest.mark.parametrize(
    ("logs", "expected"),
    [
        ([[0, 2, 3], [0, 3]], {}),
        ([[0, 3], [0, 2, 3]], {"torn transaction": [2]}),
        ([[0, 1, 3], [0, 3]], {"aborted read": [1]}),
    ],
)
def test_a_disaster_excuses_a_torn_transaction_only_where_it_was_at_risk(logs, expected):
    histories = [History(), History(at_risk=[range(1, 3)])]
    records = [list(enumerate(each)) for each in logs]
    assert transaction_violations(records, {1}, 4, histories) == expected
