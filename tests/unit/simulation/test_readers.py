"""The model notices what a share group or a read replica gets wrong."""

import time

import pytest
from aquifer_core.formats.batches.records import Record as Read
from simulation.model import excuses, readers
from simulation.model.ledger import Copy, Fate, Fetched, Log, Manifest, Medium, Record


def read(number, offset=None):
    offset = number if offset is None else offset
    return Read(offset=offset, timestamp_ms=0, key=b"", value=b"<t0#%d>" % number)


A, B, C = ALL = [read(number) for number in range(3)]


@pytest.fixture
def log():
    records = [Record(token=each.value, offset=each.offset, fate=Fate.STORED) for each in ALL]
    return Log(name="t0", records=records, reading=[Fetched(ALL, 3, 3)], is_live=True)


def symptoms(problems):
    return [each.symptom for each in problems]


def survey_of(medium):
    return lambda log: dict.fromkeys(log.records, frozenset([Copy(medium, "place")]))


def at_replica(log, *reading, medium=Medium.SEGMENT):
    return symptoms(readers.judge_replica(log, reading, survey_of(medium)))


@pytest.mark.parametrize("served", [[read(7)], [read(0, 1)], [A, A], [C]])
def test_readers_get_only_committed_records_at_their_offsets(log, served):
    log.records[2].fate = Fate.ABORTED
    assert symptoms(readers.judge_delivery(log, 0, served)) == [readers.STRAY]
    assert readers.STRAY in at_replica(log, Fetched(served, 3, 3))


def test_a_share_group_must_process_every_record(log):
    log.records[0].is_processed = log.records[2].is_processed = True
    assert [each.records for each in readers.judge_share_group(log)] == [(log.records[1],)]


def test_a_rebuild_excuses_only_the_redelivery_of_what_was_just_accepted(log):
    old, new, _ = log.records
    excuses.acceptance_confirmed([old, new])
    old.accepted_s -= 60
    assert symptoms(readers.judge_delivery(log, 0, ALL)) == [readers.REDELIVERED] * 2
    excuses.database_lost([log], time.time(), Manifest(), survey_of(Medium.WAL))
    assert [each.records for each in readers.judge_delivery(log, 0, ALL)] == [(old,)]
    excuses.acceptance_confirmed([new])
    assert symptoms(readers.judge_delivery(log, 0, [B])) == [readers.REDELIVERED]


@pytest.mark.parametrize(
    ("reading", "medium", "expected"),
    [
        ([Fetched(ALL, 3, 3)], Medium.SEGMENT, []),
        ([Fetched([A, B], 2, 2)], Medium.DISK, []),
        ([Fetched([A, C], 3, 3)], Medium.DISK, [readers.HOLE]),
        ([Fetched([A, B], 2, 2)], Medium.SEGMENT, [readers.BEHIND]),
        ([Fetched([A, B], 2, 3)], Medium.SEGMENT, [readers.BEHIND]),
        ([Fetched([B, C], 3, 3)], Medium.SEGMENT, [readers.BEHIND]),
        ([], Medium.SEGMENT, [readers.BEHIND] * 3),
    ],
)
def test_a_replica_owes_what_is_tiered(log, reading, medium, expected):
    assert at_replica(log, *reading, medium=medium) == expected


def test_a_replica_follows_deletions(log):
    excuses.ask_to_delete(log, log.records[:1], survey_of(Medium.SEGMENT))
    log.reading = [Fetched([B, C], 3, 3)]
    assert at_replica(log, Fetched(ALL, 3, 3)) == [readers.UNDELETED]
    log.is_live = False
    assert at_replica(log, *log.reading) == [readers.UNDELETED] * 2
