"""The rule of the runs with operations notices each kind of violation, and their schedule is reproducible."""

import pytest
from history.operations.ledger import Attempt, Ledger, Sent
from history.operations.schedule import KINDS, random_steps


@pytest.fixture
def ledger():
    """Token 0 is plain. 1 and 2 are aborted, 3 and 4 committed, 5 and 6 in doubt, and 7 and 8 committed after a rebuild."""
    made = Ledger()
    made.sent[made.send("a", 0)].offset = 0
    for input_offset, rebuilds, committed in (
        (0, 0, False),
        (0, 0, True),
        (1, 0, None),
        (1, 1, True),
        (2, 1, True),
    ):
        made.attempts.append(attempt := Attempt(input_offset, 0, rebuilds, committed))
        for topic in "ab":
            made.send(topic, 0, attempt)
    return made


@pytest.mark.parametrize(
    ("served", "kinds"),
    [
        ([0, 3, 4, 7, 8], set()),
        ([0, 3, 4, 5, 6, 7, 8], set()),
        ([3, 4, 7, 8], {"lost"}),
        ([0, 0, 3, 4, 7, 8], {"duplicated"}),
        ([0, 1, 3, 4, 7, 8], {"aborted read", "input repeated"}),
        ([0, 7, 8], {"lost commit", "input skipped"}),
        ([0, 3, 4, 5, 7, 8], {"torn transaction"}),
    ],
)
def test_violations(ledger, served, kinds):
    assert ledger.violations(ledger.promises(), served).keys() == kinds


def test_a_lost_object_excuses_its_records_only_once_the_operator_has_accepted_it(ledger):
    ledger.destroyed.add(0)
    assert ledger.violations(ledger.promises(), [3, 4, 7, 8]).keys() == {"lost"}
    ledger.accept_loss("a")
    assert ledger.violations(ledger.promises(), [3, 4, 7, 8]) == {}


@pytest.mark.parametrize(
    ("key", "committed", "offset", "served", "kinds"),
    [
        ("k", True, 6, [1], set()),
        ("other", True, 6, [1], {"lost"}),
        ("k", True, 4, [1], {"lost"}),
        ("k", None, 6, [], {"lost"}),
        ("k", False, 6, [1], {"lost"}),
    ],
)
def test_compaction_may_remove_a_record_only_for_a_later_one_of_its_key(
    *, key, committed, offset, served, kinds
):
    later = Sent("a", 0, 2, Attempt(0, 0, 0, committed), offset, key=key)
    ledger = Ledger([Sent("a", 0, 1, offset=5, key="k"), later])
    assert ledger.violations(ledger.promises(), served).keys() == kinds


def test_deleting_records_excuses_only_those_that_may_precede_the_first_kept_one():
    before = [Sent("a", 0, 1, offset=4), Sent("a", 0, 1), Sent("a", 0, 2.5, offset=-1)]
    kept = Sent("a", 0, 2, offset=5, acknowledged_s=3)
    others = [
        Sent("a", 0, 1, offset=6),
        Sent("a", 0, 4),
        Sent("a", 0, 4, offset=-1),
        Sent("a", 1, 1, offset=0),
        Sent("b", 0, 1, offset=0),
    ]
    ledger = Ledger([*before, kept, *others])

    ledger.excuse_before(len(before))

    assert ledger.excused == {0, 1, 2}


def test_a_seed_fixes_a_schedule_that_has_every_kind():
    rounds = list(random_steps("mixed", 1, 300))

    assert rounds == list(random_steps("mixed", 1, 300))
    assert sum(map(len, rounds)) == 300
    assert {step.operation.__name__ for each in rounds for step in each} == set(KINDS)
