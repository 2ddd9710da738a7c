"""The ledger of the runs on Apache Kafka notices each kind of violation."""

import pytest
from history.apache.ledger import Attempt, Ledger


@pytest.fixture
def ledger():
    """Token 0 is plain. 1 and 2 are aborted, 3 and 4 committed, 5 and 6 in doubt, and 7 and 8 committed."""
    made = Ledger()
    made.sent[made.send("a", 0)].offset = 0
    for input_offset, committed in ((0, False), (0, True), (1, None), (1, True), (2, True)):
        made.attempts.append(attempt := Attempt(input_offset, committed))
        for topic in "ab":
            made.send(topic, 0, attempt)
    return made


@pytest.mark.parametrize(
    ("served", "kinds"),
    [
        ([0, 3, 4, 7, 8], set()),
        ([0, 3, 4, 5, 6, 7, 8], {"input repeated"}),
        ([3, 4, 7, 8], {"lost"}),
        ([0, 0, 3, 4, 7, 8], {"duplicated"}),
        ([0, 1, 3, 4, 7, 8], {"aborted read", "input repeated"}),
        ([0, 7, 8], {"lost commit", "input skipped"}),
        ([0, 3, 4, 5, 7, 8], {"torn transaction", "input repeated"}),
    ],
)
def test_violations(ledger, served, kinds):
    assert ledger.violations(ledger.promises(), served).keys() == kinds
