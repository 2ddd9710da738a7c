"""The simulation's rules notice each kind of wrong reading, and excuse only what they should."""

import time

import pytest
import typer.main
from aquifer_admin import cli
from aquifer_broker.protocol.versions import SUPPORTED
from aquifer_core.formats.batches.records import Record as Read
from simulation import rules, scope
from simulation.ledger import Fate, Group, Log, Record

A, B = b"<t0#0>", b"<t0#1>"


def log_with(read, first=(), second=(), *, end=2, high_watermark=2, **fields):
    """Two acknowledged records of one key, of which a consumer has got `read`: pairs of offset and token."""
    records = [
        Record(**{"token": token, "offset": offset, "fate": Fate.STORED} | dict(changes))
        for offset, (token, changes) in enumerate([(A, first), (B, second)])
    ]
    found = [Read(offset=offset, timestamp_ms=0, key=b"", value=token) for offset, token in read]
    return Log(
        name="t0", records=records, reading=[rules.Fetched(found, end, high_watermark)], **fields
    )


@pytest.mark.parametrize(
    ("log", "symptom"),
    [
        (log_with([(0, A), (1, B)]), None),
        (log_with([(1, B)]), "a record is lost"),
        (log_with([(0, A)], end=1, high_watermark=1), "a record is lost"),
        (log_with([(0, A)], end=1), None),
        (log_with([(1, B)], was_compacted=True), None),
        (log_with([(0, A)], was_compacted=True), "a record is lost"),
        (log_with([], second={"fate": Fate.ABORTED}, was_compacted=True), "a record is lost"),
        (log_with([(1, B)], {"fate": Fate.UNKNOWN}), None),
        (log_with([(1, B)], {"disaster": "disks"}), "a disaster has destroyed records"),
        (log_with([(0, A), (2, B)]), "a record has moved"),
        (log_with([(0, A), (2, B)], second={"may_move": True}), None),
        (log_with([(0, A), (1, B), (2, A)]), "a record is there twice"),
        (
            log_with([(0, A), (1, B)], {"fate": Fate.ABORTED}),
            "a record is read that was not committed",
        ),
        (log_with([(0, A), (1, B), (2, b"x")]), "a record is read that was not written there"),
    ],
)
def test_a_reading_is_compared_with_the_ledger(log, symptom):
    assert [each.symptom for each in rules.judge_records(log)] == ([symptom] if symptom else [])


@pytest.mark.parametrize(("left_s", "owed"), [(3600, [A]), (-1, [])])
def test_a_deleted_record_is_owed_for_its_grace_period(left_s, owed):
    log = log_with([(1, B)], {"kept_until_s": time.time() + left_s})
    assert not list(rules.judge_records(log))
    assert [each.token for each in log.restorable()] == owed


@pytest.mark.parametrize(("offset", "skipped"), [(1, []), (2, [B])])
def test_a_group_may_pass_only_what_it_has_got(offset, skipped):
    problems = rules.judge_group(log_with([(0, A), (1, B)]), Group("g", {A}, offsets={0: offset}))
    assert [each.records[0].token for each in problems] == skipped


@pytest.mark.parametrize(("read", "count"), [([(0, A)], 1), ([(0, A), (1, B)], 0), ([], 0)])
def test_an_erased_value_may_not_outlast_its_tombstone(read, count):
    log = log_with(read, second={"is_tombstone": True}, was_compacted=True)
    assert len(list(rules.judge_erasure(log))) == count


def _subcommands(group, words=()):
    for name, each in group.commands.items():
        is_group = hasattr(each, "commands")
        yield from _subcommands(each, (name,)) if is_group else [" ".join((*words, name))]


def test_every_subcommand_and_kafka_api_is_simulated_or_has_a_reason():
    offered = [*_subcommands(typer.main.get_command(cli.app)), *(api.name for api in SUPPORTED)]
    listed = scope.names_in(scope.SIMULATED, scope.READ_ONLY, *scope.LEFT_OUT.values())
    assert sorted(listed) == sorted(offered), "add an operation, or a reason to simulation/scope.py"
