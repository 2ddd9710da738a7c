"""Schedules of faults depend only on the seed, the count and the kinds."""

import pytest
from history.schedule import COORDINATED_KINDS, KINDS, random_rounds


def names(rounds):
    return [each.fault.__name__ for injections in rounds for each in injections]


@pytest.mark.parametrize("seed", range(5))
def test_a_soak_has_every_kind_and_is_repeatable(seed):
    rounds = list(random_rounds(seed, 200))
    assert len(names(rounds)) == 200
    assert set(names(rounds)) == KINDS.keys()
    assert rounds == list(random_rounds(seed, 200))
    assert rounds != list(random_rounds(seed + 1, 200))


def test_a_soak_of_coordinated_topics_has_more_kinds():
    kinds = set(names(random_rounds(1, 200, COORDINATED_KINDS)))
    assert kinds == COORDINATED_KINDS.keys() > {*KINDS, "wipe_every_broker", "split_coordinators"}


def test_kinds_can_be_chosen_and_a_disaster_has_its_round_to_itself():
    rounds = list(random_rounds(1, 30, ["elect_unclean", "kill"]))
    assert set(names(rounds)) == {"elect_unclean", "kill"}
    assert {len(each) for each in rounds if "elect_unclean" in names([each])} == {1}


def test_an_unknown_kind_is_refused():
    with pytest.raises(ValueError, match=r"\['flood'\]; choose from .*elect_unclean"):
        list(random_rounds(1, 1, ["flood"]))
