"""The rules of the coordinator's journal hold in every state of their model, and each is needed."""

import pytest
from fixtures.coordinator import shards_model
from fixtures.journal_model import Bounds, Model, Mutant

pytestmark = pytest.mark.wide


def test_the_rules_keep_every_acknowledged_entry_and_let_its_file_go():
    reached, violation = Model(Bounds(takeovers=1, database_faults=1)).explore()

    assert violation is None
    assert any(each.tiered and each.was_uploaded and not each.has_file for each in reached)
    assert any(each.database and each.database.generation and each.database.log for each in reached)


@pytest.mark.parametrize("mutant", Mutant)
def test_a_weakened_rule_loses_or_repeats_an_entry(mutant):
    # A former owner's rounds do harm only in a second rebuild.
    bounds = Bounds(1, 2) if mutant is Mutant.ONE_GENERATION else Bounds(1, 1)

    assert Model(bounds, mutant).explore()[1]


def test_the_rules_hold_on_two_shards_and_let_their_shared_file_go():
    reached, violation = shards_model.Model().explore()

    assert violation is None
    assert any(
        each.has_manifest and not each.has_file and all(x.is_acknowledged for x in each.shards)
        for each in reached
    )


@pytest.mark.parametrize("mutant", shards_model.Mutant)
def test_each_rule_between_shards_is_needed(mutant):
    assert shards_model.Model(mutant).explore()[1]
