"""The simulation's model notices each kind of wrong reading, and excuses only what it should."""

import ast
import math
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from aquifer_core.formats.batches.records import Record as Read
from simulation.model import excuses, rules, statements
from simulation.model.ledger import Copy, Fate, Fetched, Group, Log, Manifest, Medium, Record
from simulation.model.policy import GRACE, GRACE_S, Policy, policy_of

A, B = b"<t0#0>", b"<t0#1>"
SEGMENT, WAL = Copy(Medium.SEGMENT, "segment"), Copy(Medium.WAL, "file")
DISK, OTHER_DISK = Copy(Medium.DISK, "broker-1"), Copy(Medium.DISK, "broker-2")
TIERED, COMPACTED = Policy(is_copied=True), Policy(compaction_s=0)
SIMULATION = Path(rules.__file__).parents[1]


def reading(read, end=2, high_watermark=2):
    found = [Read(offset=offset, timestamp_ms=0, key=b"", value=token) for offset, token in read]
    return [Fetched(found, end, high_watermark)]


def survey_of(copies=()):
    return lambda log: dict.fromkeys(log.records, frozenset(copies))


def log_with(read, first=(), second=(), *, policy=TIERED, **ends):
    """Two acknowledged records of one key, of which a consumer has got `read`: pairs of offset and token."""
    records = [
        Record(**{"token": token, "offset": offset, "fate": Fate.STORED} | dict(changes))
        for offset, (token, changes) in enumerate([(A, first), (B, second)])
    ]
    log = Log(name="t0", records=records, reading=reading(read, **ends))
    excuses.topic_seen(log, policy, survey_of(), is_whole=True)
    log.is_live = True
    return log


def symptoms(log, copies=()):
    return [each.symptom for each in rules.judge_topic(log, survey_of(copies))]


def destroy(log, had, lost, **options):
    copies = set(had)
    with excuses.disaster([log], survey_of(copies), **options):
        copies -= set(lost)
    return copies


@pytest.fixture
def wait(monkeypatch):
    def move_clocks(seconds):
        for name in ("time", "monotonic"):
            clock = getattr(time, name)
            monkeypatch.setattr(time, name, lambda clock=clock: clock() + seconds)

    return move_clocks


FAILED = {"fate": Fate.UNKNOWN, "offset": None}


@pytest.mark.parametrize(
    ("log", "symptom"),
    [
        (log_with([(0, A), (1, B)]), None),
        (log_with([(1, B)]), rules.LOST),
        (log_with([(0, A)], end=1, high_watermark=1), rules.LOST),
        (log_with([(0, A)], end=1), None),
        (log_with([(1, B)], FAILED), None),
        (log_with([(1, B)], policy=COMPACTED), None),
        (log_with([(1, B)], second=FAILED, policy=COMPACTED), None),
        (log_with([(1, B)], policy=Policy(compaction_s=3600)), rules.LOST),
        (log_with([(0, A)], policy=COMPACTED), rules.LOST),
        (log_with([], second={"fate": Fate.ABORTED}, policy=COMPACTED), rules.LOST),
        (log_with([], policy=Policy(retention_s=0)), None),
        (log_with([(1, B)], policy=Policy(retention_s=0, is_paused=True)), rules.LOST),
        (log_with([(0, A), (2, B)]), "a record has moved"),
        (log_with([(0, A), (1, B), (2, A)]), "a record is there twice"),
        (
            log_with([(0, A), (1, B)], {"fate": Fate.ABORTED}),
            "a record is read that was not committed",
        ),
        (log_with([(0, A), (1, B), (2, b"x")]), "a record is read that was not written there"),
    ],
)
def test_a_reading_is_compared_with_the_ledger(log, symptom):
    assert symptoms(log) == ([symptom] if symptom else [])


@pytest.mark.parametrize("failed", ["first", "second"])
def test_a_failed_write_does_not_excuse_the_latest_value_of_its_key(failed):
    assert symptoms(log_with([], policy=COMPACTED, **{failed: FAILED})) == [rules.LOST]


@pytest.mark.parametrize(
    ("had", "lost", "symptom"),
    [
        ([WAL], [], rules.LOST),
        ([WAL, SEGMENT], [SEGMENT], rules.LOST),
        ([WAL], [WAL], rules.DESTROYED),
        ([], [], rules.LOST),
    ],
)
def test_a_lost_region_does_not_excuse_a_record_whose_wal_file_survived(had, lost, symptom):
    log = log_with([(1, B)])
    left = destroy(log, had, lost, is_rebuilt=True)
    excuses.last_changes_lost([log], [], time.time(), Manifest(), survey_of(left))
    assert symptoms(log, left) == [symptom]


@pytest.mark.parametrize(
    ("had", "lost", "symptom"),
    [
        ([WAL, SEGMENT], [WAL], rules.LOST),
        ([WAL, SEGMENT], [SEGMENT], rules.DESTROYED),
        ([DISK, SEGMENT], [SEGMENT], rules.LOST),
        ([DISK, OTHER_DISK], [DISK], rules.LOST),
        ([DISK, OTHER_DISK], [DISK, OTHER_DISK], rules.DESTROYED),
    ],
)
def test_a_disaster_excuses_only_the_records_whose_last_copy_it_destroys(had, lost, symptom):
    log = log_with([(1, B)])
    assert symptoms(log, destroy(log, had, lost)) == [symptom]


@pytest.mark.parametrize(("copies", "symptom"), [([SEGMENT], rules.LOST), ([], rules.DESTROYED)])
def test_a_record_that_is_read_and_has_a_copy_again_is_owed_again(copies, symptom):
    log = log_with([(0, A), (1, B)])
    destroy(log, [WAL], [WAL])
    assert not symptoms(log, copies)
    log.reading = reading([(1, B)])
    assert symptoms(log) == [symptom]


@pytest.mark.parametrize(
    ("code", "severity", "partitions", "is_noticed"),
    [
        ("offsets_missing", "error", [("t0", 0)], True),
        ("offsets_missing", "error", [("t0", 1), ("t1", 0)], False),
        ("log_end_fell", "warning", [("t0", 0)], False),
        ("transaction_hanging", "error", [("t0", 0)], False),
        ("service_down", "error", [], False),
    ],
)
def test_a_loss_needs_a_finding_about_its_partition(code, severity, partitions, is_noticed):
    log = log_with([])
    excuses.audited(log.records)
    destroy(log, [WAL], [WAL])
    places = [{"topic": topic, "partition": number} for topic, number in partitions]
    named = list(
        rules.damaged_partitions([{"code": code, "severity": severity, "partitions": places}])
    )
    assert bool(rules.unnoticed(log, log.records, dict.fromkeys(named, math.inf))) is not is_noticed
    assert rules.unnoticed(log, log.records, dict.fromkeys(named, 0.001)), "an earlier finding"


def test_an_audit_does_not_see_what_was_destroyed_since_the_last_reading(wait):
    log = log_with([(0, A), (1, B)])
    assert excuses.auditable(log) == log.records
    wait(1)

    destroy(log, [WAL], [WAL])

    assert not excuses.auditable(log)
    excuses.topic_seen(log, TIERED, survey_of(), is_whole=True)
    assert excuses.auditable(log) == log.records, "a cache still serves them"


@pytest.mark.parametrize(("age_s", "found"), [(0, []), (60, ["a record has moved"])])
def test_a_lagging_bucket_may_move_only_the_last_records(age_s, found):
    log = log_with([(0, A), (2, B)])
    excuses.last_changes_lost([log], [], log.records[1].written_s + age_s, Manifest(), survey_of())
    assert symptoms(log) == found


@pytest.mark.parametrize(
    ("policy", "age_s", "is_owed", "may_return"),
    [
        (TIERED, 3600, True, True),
        (TIERED, GRACE_S, False, True),
        (TIERED, 2 * GRACE_S, False, False),
        (TIERED._replace(grace_s=0), 0, False, False),
        (Policy(), 0, False, False),
    ],
)
def test_a_deleted_record_is_kept_for_its_grace_period(wait, policy, age_s, is_owed, may_return):
    log = log_with([(1, B)], policy=policy)
    excuses.ask_to_delete(log, log.records[:1], survey_of([DISK]))
    for seconds in (2 * excuses.SETTLING_S, age_s):
        assert not symptoms(log)
        wait(seconds)
    assert bool(excuses.restorable(log)) is is_owed
    copy = Log(name="copy", origin=log, reading=reading([(0, A)]), is_live=True)
    assert symptoms(copy) == ([] if may_return else [rules.RETURNED])
    copy.reading = reading([])
    assert symptoms(copy) == [rules.LOST]


def test_a_record_that_outlasts_a_short_retention_is_owed_again(wait):
    log = log_with([(0, A), (1, B)], policy=Policy(retention_s=0))
    excuses.topic_seen(log, Policy(), survey_of(), is_whole=True)
    wait(2 * excuses.SETTLING_S)
    assert not symptoms(log)
    log.reading = reading([(1, B)])
    assert symptoms(log) == [rules.LOST]


def test_a_setting_excuses_nothing_unless_a_user_has_asked_for_it():
    configs = {"retention.ms": "1000", "aquifer.trash.enable": "false"}
    assert policy_of(configs, {}, ()) == Policy()
    assert policy_of(configs, {}, configs.items()) == Policy(retention_s=1, grace_s=0)
    assert policy_of({}, {"retention.bytes": "1", GRACE: "5"}, ()) == Policy(0, grace_s=5)


@pytest.mark.parametrize(
    ("policy", "text"),
    [
        (Policy(), "`aquifer trash restore` can bring them back for 1d0h."),
        (TIERED, "`aquifer trash restore` can bring them back for 0s."),
        (TIERED, "That cannot be undone."),
    ],
)
def test_words_can_add_to_what_is_owed_and_never_take_from_it(policy, text):
    log = log_with([(1, B)], policy=policy)
    statements.hold_to_promise(text, excuses.ask_to_delete(log, log.records[:1], survey_of()))
    assert excuses.restorable(log) == log.records[:1]


@pytest.mark.parametrize("is_done", [False, True])
@pytest.mark.parametrize("is_success", [False, True])
def test_an_exit_code_must_agree_with_what_has_happened(is_done, is_success):
    problems = statements.judge_claims([statements.Claim(lambda: is_done, is_success, "")])
    assert [each.rule for each in problems] == ([] if is_done is is_success else [rules.TRUTH])


@pytest.mark.parametrize(
    ("rows", "count"),
    [([{"offsets": 1}], 0), ([], 1), ([{"offsets": 1, "deleted_ms": 5}], 1)],
)
def test_the_trash_lists_what_it_owes(rows, count):
    log = log_with([(1, B)])
    excuses.ask_to_delete(log, log.records[:1], survey_of())
    assert len(list(statements.judge_listing(log, rows))) == count


@pytest.mark.parametrize(("offset", "skipped"), [(1, []), (2, [B])])
def test_a_group_may_pass_only_what_it_has_got(offset, skipped):
    problems = rules.judge_group(log_with([(0, A), (1, B)]), Group("g", {A}, offsets={0: offset}))
    assert [each.records[0].token for each in problems] == skipped


@pytest.mark.parametrize(("read", "count"), [([(0, A)], 1), ([(0, A), (1, B)], 0), ([], 0)])
def test_an_erased_value_may_not_outlast_its_tombstone(read, count):
    log = log_with(read, second={"is_tombstone": True}, policy=COMPACTED)
    assert len(list(rules.judge_erasure(log))) == count


@pytest.mark.parametrize("code", ["database_outdated", "service_down"])
def test_a_rollback_needs_its_own_finding(code):
    findings = [{"code": code, "severity": "error"}]
    assert rules.knows_of_rollback(findings) is (code == "database_outdated")


def with_topic(log):
    partition = SimpleNamespace(partition_index=0, replica_nodes=[1, 2])
    log.topic = SimpleNamespace(topic_id="id", partitions=[partition])
    return log


@pytest.mark.parametrize(
    ("age_s", "manifest", "may_return"),
    [(0, Manifest(), True), (0, Manifest(deleted={"id"}), False), (60, Manifest(), False)],
)
def test_a_lagging_bucket_may_undo_only_a_deletion_that_the_manifest_lacks(
    wait, age_s, manifest, may_return
):
    log = with_topic(log_with([(0, A), (1, B)]))
    excuses.topic_deletion_confirmed(log)
    wait(age_s)
    excuses.last_changes_lost([log], [], time.time(), manifest, survey_of([DISK]))
    assert bool(symptoms(log)) is not may_return
    excuses.ask_to_restore(log)
    assert not symptoms(log)


def test_a_lost_database_excuses_no_offset_and_no_deletion_that_was_acknowledged():
    moved, deleted = log_with([(0, A), (2, B)]), with_topic(log_with([(0, A), (1, B)]))
    excuses.topic_deletion_confirmed(deleted)
    for log in (moved, deleted):
        excuses.database_lost([log], time.time(), Manifest(), survey_of([DISK]))
    assert symptoms(moved) == ["a record has moved"]
    assert symptoms(deleted) == ["a deleted topic has returned unasked"]


@pytest.mark.parametrize("has_failed", [False, True])
def test_a_lost_database_excuses_a_new_topic_only_if_its_command_has_failed(has_failed):
    log = with_topic(log_with([]))
    excuses.command_failed([log] if has_failed else [])
    excuses.database_lost([log], time.time(), Manifest(), survey_of())
    log.is_live = False
    assert symptoms(log) == ([] if has_failed else ["the topic has vanished"])


@pytest.mark.parametrize(
    ("manifest", "copies", "must_exist", "is_in_trash"),
    [
        (Manifest(live={"id"}), [], True, True),
        (Manifest(deleted={"id"}), [], False, True),
        (Manifest(), [DISK], False, True),
        (Manifest(), [], False, False),
    ],
)
def test_a_new_topic_is_owed_if_anything_is_left_of_it(manifest, copies, must_exist, is_in_trash):
    log = with_topic(log_with([]))
    excuses.last_changes_lost([log], [], time.time(), manifest, survey_of(copies))
    log.is_live, log.seen_s = False, time.time()
    assert (bool(symptoms(log)), excuses.is_in_trash(log)) == (must_exist, is_in_trash)


@pytest.mark.parametrize(
    ("history", "symptom"),
    [
        ([], rules.DESTROYED),
        ([excuses.disks_flushed], rules.LOST),
        ([excuses.disks_flushed, excuses.disk_replaced], rules.DESTROYED),
    ],
)
def test_a_power_cut_excuses_only_recent_writes(history, symptom):
    log = log_with([(1, B)])
    for note in history:
        note([log])
    assert symptoms(log, destroy(log, [DISK], [DISK], is_power_cut=True)) == [symptom]


@pytest.mark.parametrize(
    ("left", "symptom"), [([DISK, OTHER_DISK], rules.LOST), ([], rules.DESTROYED)]
)
def test_accepting_a_loss_excuses_nothing_that_the_replicas_had(left, symptom):
    log = with_topic(log_with([(1, B)]))
    destroy(log, [SEGMENT, *left], [SEGMENT])
    excuses.loss_accepted(log, survey_of(left))
    assert symptoms(log) == [symptom]


def _changes_an_excuse(node):
    is_assigned = isinstance(getattr(node, "ctx", None), ast.Store | ast.Del)
    is_mutated = getattr(node, "attr", "") in ("add", "update", "append", "extend", "clear", "pop")
    return (is_assigned or is_mutated) and ".excused" in ast.unparse(node)


def test_all_excuses_are_in_one_module():
    trees = {file: ast.parse(file.read_text()) for file in SIMULATION.rglob("*.py")}
    changing = [
        file for file, tree in trees.items() if any(map(_changes_an_excuse, ast.walk(tree)))
    ]
    assert changing == [Path(excuses.__file__)]
