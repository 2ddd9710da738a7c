"""The rules of the runs on Apache Kafka notice each kind of violation, and their schedule is reproducible."""

import pytest
from history.apache.ledger import Attempt, Ledger
from history.apache.rules import Allowance, consumer_violations, judge_log_start
from history.apache.schedule import KINDS, random_steps

TOKENS = range(7)


@pytest.fixture
def ledger():
    """Token n has offset n and is sent at second 100 + n. 2 is aborted, 3 committed, 4 in doubt,
    and 7 in another partition.
    """
    made = Ledger()
    outcomes = {2: False, 3: True, 4: None}
    for token in range(8):
        attempt = Attempt(0, outcomes[token]) if token in outcomes else None
        sent = made.sent[made.send("a", int(token == 7), attempt)]
        sent.offset, sent.time_s = token, 100 + token
    return made


def kinds(ledger, tokens):
    return consumer_violations(ledger, TOKENS, [(token, token) for token in tokens]).keys()


@pytest.mark.parametrize(
    ("received", "expected"),
    [
        ([], set()),
        ([0, 1], set()),
        ([0, 1, 3, 5, 6], set()),
        ([0, 1, 3, 4, 5, 6], set()),
        ([1, 3], {"skipped"}),
        ([0, 3], {"skipped"}),
        ([0, 1, 5], {"skipped"}),
        ([0, 1, 1], {"duplicated"}),
        ([1, 0], {"reordered"}),
        ([0, 1, 2], {"aborted read"}),
        ([0, 1, 3, 5, 6, 7], {"of another partition"}),
    ],
)
def test_what_a_consumer_receives(ledger, received, expected):
    assert kinds(ledger, received) == expected


def test_a_record_must_have_the_offset_of_its_acknowledgement(ledger):
    assert consumer_violations(ledger, TOKENS, [(0, 0), (2, 1)]) == {"moved": [(1, 1)]}


def test_a_deletion_excuses_a_skipped_record_but_no_aborted_or_repeated_one(ledger):
    ledger.excused.update(range(4))
    assert not kinds(ledger, [5, 6])
    assert kinds(ledger, [0, 0, 2, 5]) == {"duplicated", "aborted read"}


def test_a_record_that_was_acknowledged_without_an_offset_is_due_before_its_successor(ledger):
    ledger.sent[0].offset = -1
    assert kinds(ledger, [1]) == {"skipped"}
    assert not judge_log_start(ledger, TOKENS, Allowance(offset=2), 2, 0)
    assert ledger.excused == {0, 1}


@pytest.mark.parametrize(
    ("allowance", "forbidden"),
    [
        (Allowance(), [0, 1, 2]),
        (Allowance(offset=2), [2]),
        (Allowance(offset=3), []),
        (Allowance(time_s=101.5), [2]),
        (Allowance(time_s=102), []),
        (Allowance(size_bytes=1001), [0, 1, 2]),
        (Allowance(size_bytes=1000), []),
    ],
)
def test_a_log_may_start_only_as_late_as_was_allowed(ledger, allowance, forbidden):
    assert judge_log_start(ledger, TOKENS, allowance, start=3, stored_bytes=1000) == forbidden
    assert ledger.excused == (set() if forbidden else {0, 1, 2})


def test_an_allowance_excuses_only_what_is_gone(ledger):
    assert not judge_log_start(ledger, TOKENS, Allowance(time_s=200), start=1, stored_bytes=0)
    assert kinds(ledger, [3]) == {"skipped"}


def test_a_deletion_stays_allowed_when_the_size_limit_rises(ledger):
    allowance = Allowance(size_bytes=1000)
    assert not judge_log_start(ledger, TOKENS, allowance, start=3, stored_bytes=1000)
    allowance.size_bytes = 2000
    assert judge_log_start(ledger, TOKENS, allowance, start=4, stored_bytes=1000) == [3]


@pytest.mark.parametrize("seed", range(1, 6))
def test_a_soak_has_every_kind_and_is_repeatable(seed):
    rounds = random_steps(seed, 100, upgrades=3)
    names = [step.operation.__name__ for steps in rounds for step in steps]
    assert (len(names), names[0], names.count("upgrade_kafka")) == (100, "upgrade_plugin", 2)
    assert set(names) == {*KINDS, "upgrade_plugin", "upgrade_kafka"}
    assert all(len({step.target for step in steps}) == len(steps) for steps in rounds)
    assert rounds == random_steps(seed, 100, upgrades=3) != random_steps(seed + 1, 100, upgrades=3)


def test_kinds_can_be_chosen_and_an_unknown_one_is_refused():
    rounds = random_steps(1, 9, ["kill_broker"])
    assert [step.operation.__name__ for [step] in rounds] == 9 * ["kill_broker"]
    with pytest.raises(ValueError, match=r"\['flood'\]; choose from .*empty_disk"):
        random_steps(1, 1, ["flood"])
