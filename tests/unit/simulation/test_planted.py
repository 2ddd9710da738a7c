"""The planted bugs still fit the product's source. `make soak` runs them."""

from collections import Counter
from dataclasses import replace

import pytest
from aquifer_metadata.domain.kept_start import KeptStart
from simulation.planted.bugs import BUGS

BY_NAME = {each.name: each for each in BUGS}
EXAMPLE = BY_NAME["trash-drops-untiered-records"]


@pytest.mark.parametrize("name", BY_NAME)
def test_a_bug_changes_a_function_of_the_product(name):
    function, code = BY_NAME[name].compile()
    assert code != function.__code__
    assert code.co_qualname == function.__code__.co_qualname


def test_each_rule_has_several_bugs():
    counts = Counter(each.rule for each in BUGS)
    assert sorted(counts) == [1, 2, 3, 4, 5, 6, 7]
    assert min(counts.values()) >= 2
    assert len(BY_NAME) == len(BUGS) >= 20


def test_planting_changes_code_that_is_already_imported(monkeypatch):
    monkeypatch.setattr(KeptStart.at, "__code__", KeptStart.at.__code__)  # Restores it afterwards.
    kept = KeptStart().after_rise(0, 5, now_ms=0, grace_ms=1000)
    assert kept.at(1).offset == 0
    EXAMPLE.plant()
    assert kept.at(1).offset == 5


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("no such text", "", "occurs 0 times"),
        ("self", "this", r"occurs \d\d+ times"),
        ("Final = 24", "Final = 1\n", "changes no function"),
        (EXAMPLE.old, EXAMPLE.old, "changes no function"),
    ],
)
def test_a_bug_that_does_not_fit_is_an_error(old, new, error):
    with pytest.raises(ValueError, match=error):
        replace(EXAMPLE, old=old, new=new).compile()


def test_only_its_own_rule_in_its_own_run_reports_a_bug():
    def is_reported(name, rule):
        return EXAMPLE.is_reported_in([{"bug": name, "violations": [(rule, "", "", [])]}])

    assert is_reported(EXAMPLE.name, EXAMPLE.rule)
    assert not is_reported(EXAMPLE.name, 0)
    assert not is_reported("another", EXAMPLE.rule)
