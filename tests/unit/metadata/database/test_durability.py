"""What `synchronous_standby_names` and the connected receivers mean for commits and failovers."""

import pytest
from aquifer_metadata.domain.durability import Basis, Receiver, Replication, Requirement


def replication(setting, standbys="", *, others="", slots="", has_fsync=True):
    receivers = [Receiver(name, is_standby=True) for name in standbys.split()]
    receivers += [Receiver(name, is_standby=False) for name in others.split()]
    return Replication(
        has_fsync=has_fsync,
        requirement=Requirement.parse(setting),
        receivers=receivers,
        idle_slots=slots.split(),
    )


@pytest.mark.parametrize(
    ("setting", "count", "names", "is_quorum"),
    [
        ("", 0, [], False),
        ("a, b", 1, ["a", "b"], False),
        ("2", 1, ["2"], False),
        ("2(a,b)", 2, ["a", "b"], False),
        ("first 2 (a, *)", 2, ["a", "*"], False),
        ('ANY 1 ("db-1","x ""y"", (z)")', 1, ["db-1", 'x "y", (z)'], True),
        ('"any 1 (a)"', 1, ["any 1 (a)"], False),
    ],
)
def test_the_setting_is_parsed(setting, count, names, is_quorum):
    assert Requirement.parse(setting) == Requirement(count=count, names=names, is_quorum=is_quorum)


@pytest.mark.parametrize(
    ("seen", "is_synchronous", "warning", "failover"),
    [
        (replication(""), False, "", ""),
        (replication("", others="debezium"), False, "", ""),
        (replication("", "a", slots="b"), False, "only asynchronous standbys (a, b)", "to a can"),
        (replication("a"), False, "", "No standby is known"),
        (replication("A", "a"), True, "", "only to a."),
        (replication("*", "a"), True, "", "only to a."),
        (replication("a", "a", has_fsync=False), False, "fsync=off", "No standby is known"),
        (replication("a", "a b", others="debezium", slots="c"), True, "", "only to a."),
        (replication("a, b", "a b"), True, "with FIRST 2", "a, b, and only if no standby"),
        (replication("a, b", "a"), True, "with FIRST 2", "a, b, and only if no standby"),
        (replication("*", "walreceiver walreceiver"), True, "with FIRST 2", "the most WAL"),
        (replication("FIRST 2 (a, b)", "a b"), True, "", "only to a or b."),
        (replication("FIRST 2 (a, b)", "a"), False, "", "No standby is known"),
        (replication("ANY 2 (a, b, c)", "a b c"), True, "", "c, and only if fewer than 2"),
        (replication("*", others="pg_receivewal"), False, "lets pg_receivewal confirm", ""),
        (replication("*", "a", others="debezium"), False, "lets debezium confirm", ""),
        (replication("ANY 2 (*)", "a", others="debezium"), True, "lets debezium confirm", ""),
    ],
)
def test_advice(seen, is_synchronous, warning, failover):
    report = seen.report(Basis.STANDBY if is_synchronous else Basis.NEITHER)
    assert seen.is_synchronous is is_synchronous
    assert [warning in each for each in report.warnings] == ([True] if warning else [])
    assert failover in report.failover if failover else not report.failover


def test_a_standby_that_has_confirmed_no_commit_is_not_called_safe():
    assert "No standby is known" in replication("a", "a").report(Basis.NEITHER).failover


@pytest.mark.parametrize(
    ("seen", "blockage"),
    [
        (replication("", "a"), ""),
        (replication("a, b", "b"), ""),
        (replication("*", others="pg_receivewal"), ""),
        (
            replication("a", "b"),
            "waits for 1 of its standbys and 0 can confirm (not connected: a);",
        ),
        (replication("ANY 2 (a, b, c)", "b"), "and 1 can confirm (not connected: a, c);"),
        (replication("*"), "and 0 can confirm; start a standby"),
    ],
)
def test_a_missing_standby_is_named_if_commits_wait_for_it(seen, blockage):
    said = seen.report(Basis.NEITHER).blockage
    assert blockage in said if blockage else not said


def test_a_statement_allows_read_replicas_but_not_fsync_off():
    report = replication("", "reader").report(Basis.STATED)
    assert (report.warnings, "reader can lose commits" in report.failover) == ([], True)
    [warning] = replication("", has_fsync=False).report(Basis.STATED).warnings
    assert "unset AQUIFER_METADATA_DATABASE__DURABLE" in warning
