"""The history checker names every kind of violation."""

import pytest
from history.checker import History, transaction_violations, violations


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
