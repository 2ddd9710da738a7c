"""The rules of the topics' lives notice each kind of violation, and allow what compaction, deletions and rebuilds may do."""

import itertools
import random

import pytest
from history.operations.lives.remedies import commands_in
from history.operations.lives.schedule import KINDS, random_events
from history.operations.lives.table import Claim, Entry, Reading, Table


@pytest.fixture
def table():
    """Token N is at offset N. 0 is erased by 2, and 1 is replaced by 3."""
    made = Table()
    for token, key in enumerate("ababc"):
        add(made, Entry(token, key, is_tombstone=token == 2, time_s=token), token)
    return made


def add(table, entry, offset=None):
    table.entries[entry.token] = entry
    return {} if offset is None else table.acknowledge([entry], offset)


def reading(*records, end=10, **fields):
    """A record is its offset and token, or one number for both."""
    pairs = [each if isinstance(each, tuple) else (each, each) for each in records]
    return Reading(0, end, end, pairs, **fields)


def kinds(table, *records, **fields):
    return set(table.violations(reading(*records, **fields)))


@pytest.mark.parametrize(
    ("was_compacted", "records", "expected"),
    [
        (False, [0, 1, 2, 3, 4], set()),
        (False, [2, 3, 4], {"lost"}),
        (True, [2, 3, 4], set()),
        (True, [3, 4], set()),
        (True, [1, 4], {"lost"}),
        (True, [3], {"lost"}),
        (True, [0, 3, 4], {"erased value served"}),
        (True, [3, (5, 4)], {"moved"}),
        (True, [3, 4, 4], {"duplicated"}),
        (True, [3, 4, 9], {"foreign record"}),
    ],
)
def test_violations(table, was_compacted, records, expected):
    table.was_compacted = was_compacted
    assert kinds(table, *records) == expected


def test_a_tombstone_may_go_only_if_a_record_may_follow(table):
    table.was_compacted = True
    add(table, Entry(5, "c", is_tombstone=True), 5)
    add(table, Entry(6, "d", claim=Claim.ABORTED))
    assert (kinds(table, 3, 5), kinds(table, 3)) == (set(), {"lost"})
    add(table, Entry(7, "d"))
    assert kinds(table, 3) == set()


def test_an_unacknowledged_record_is_judged_by_its_position(table):
    add(table, Entry(5, "c"))
    add(table, Entry(6, "c", is_tombstone=True), 6)

    assert kinds(table, *range(7)) == kinds(table, *range(5), 6) == set()
    assert kinds(table, *range(5), 6, (7, 5)) == {"overtaken"}


@pytest.mark.parametrize(
    ("reported", "key", "expected"),
    [("reordered", "c", set()), ("refilled", "d", set()), ("refilled", "c", {"overtaken"})],
)
def test_a_rebuild_may_append_an_old_record_where_it_says_so(table, reported, key, expected):
    add(table, Entry(5, key))
    add(table, Entry(6, "c", is_tombstone=True), 6)
    getattr(table, reported).append(range(7, 8))

    assert kinds(table, *range(5), 6, (7, 5)) == expected


def test_offsets_stay_taken_when_their_records_are_deleted(table):
    table.delete(lambda _: True)

    assert kinds(table, end=5) == set()
    assert kinds(table, end=0) == {"end fell"}
    assert add(table, Entry(5, "d"), 4).keys() == {"offset given twice"}


def test_a_rebuild_may_raise_the_offsets_that_the_mirror_lacked_once(table):
    table.let_move(since_s=4)

    assert kinds(table, 0, 1, 2, (4, 3), (5, 4)) == {"moved"}
    assert kinds(table, 0, 1, 2, 3, (3, 4)) == {"moved"}
    assert kinds(table, 0, 1, 2, 3, (6, 4)) == set()
    table.observe(reading(0, 1, 2, 3, (6, 4)), is_final=True)
    assert kinds(table, 0, 1, 2, 3, (7, 4)) == {"moved"}


def test_a_record_in_doubt_must_stay_once_it_has_been_served(table):
    table.doubt(lambda each: each.token > 2)
    assert kinds(table, 0, 1, 2, end=3) == set()

    table.observe(reading(0, 1, 2, 3), is_final=True)

    assert kinds(table, 0, 1, 2) == {"lost"}
    assert add(table, Entry(5, "d"), 4) == {}


def test_an_accepted_gap_may_hold_only_records_that_are_lost(table):
    gaps = (range(1, 2),)
    assert kinds(table, *range(5), accepted=gaps) == {"intact record given up"}
    table.delete(lambda each: each.token == 1)
    assert kinds(table, *range(5), accepted=gaps) == set()


def test_a_value_that_compaction_has_removed_from_the_bucket_is_not_served(table):
    table.was_compacted = True
    stored = {"stored_end": 5, "stored": {3, 4}}
    assert kinds(table, 3, 4, **stored) == set()
    assert kinds(table, *range(5), **stored) == {"served after it left the bucket"}


def test_an_open_transaction_hides_later_records_and_an_aborted_one_is_never_read(table):
    assert table.violations(Reading(0, 3, 5, [(0, 0), (1, 1), (2, 2)])) == {}
    table.entries[3].claim = Claim.ABORTED
    assert kinds(table, *range(5)) == {"aborted read"}


def test_only_commands_without_placeholders_are_run():
    remedy = "run `aquifer trash restore t1 --as NEW`, or `aquifer scrub --accept-loss t1 0`"
    assert commands_in(remedy) == [["scrub", "--accept-loss", "t1", "0"]]


def test_five_rounds_have_every_fault_and_disaster():
    def rounds(seed):
        return list(itertools.islice(random_events(random.Random(seed), KINDS), 5))

    assert rounds(1) == rounds(1) != rounds(2)
    assert {*itertools.chain(*rounds(1))} == {*itertools.chain(*rounds(2))}
