"""The rules for two further ways to read a topic: in a share group, and at a read replica."""

from collections.abc import Iterable, Iterator, Sequence

from aquifer_core.formats.batches.records import Record as Read

from simulation.model import excuses
from simulation.model.ledger import Fate, Fetched, Log, Medium, Record, Survey, token_of
from simulation.model.rules import ERASURE, GROUPS, RECORDS, Problem

STRAY = "a reader gets what is not a committed record at its offset"
REDELIVERED = "a share group gets an accepted record again"
UNDELIVERED = "a share group skips a record"
HOLE = "a read replica leaves out a record"
BEHIND = "a read replica lacks a tiered record"
UNDELETED = "a read replica serves a deleted record"
_LOCK_S = 45
"""How long a record can stay locked after its delivery has failed."""
_REPLICA_LAG_S = 30


def _judge_served(log: Log, partition: int, served: Iterable[Read]) -> Iterator[Problem]:
    records = {each.token: each for each in log.records if each.partition == partition}
    for read in served:
        record = records.pop(token_of(read), None)
        if not record or not _may_be_at(record, read.offset):
            yield Problem(RECORDS, STRAY, detail=f"{token_of(read)!r} at {partition}/{read.offset}")


def _may_be_at(record: Record, offset: int) -> bool:
    is_in_place = record.offset in (offset, None) or record.excused.may_move
    return is_in_place and record.fate not in (Fate.OPEN, Fate.ABORTED)


def judge_delivery(log: Log, partition: int, acquired: Sequence[Read]) -> Iterator[Problem]:
    """Yields what is wrong with the records of one share fetch."""
    yield from _judge_served(log, partition, acquired)
    tokens = set(map(token_of, acquired))
    for record in log.records:
        is_done = record.accepted_s is not None and not record.excused.may_be_redelivered
        if is_done and record.token in tokens:
            yield Problem(GROUPS, REDELIVERED, (record,))


def judge_share_group(log: Log) -> Iterator[Problem]:
    """Yields the readable records that a share group, which gets no more, has not processed."""
    for record in log.readable():
        if not record.is_processed and not excuses.may_have_left(log, record):
            yield Problem(GROUPS, UNDELIVERED, (record,), patience_s=_LOCK_S)


def judge_replica(log: Log, reading: Sequence[Fetched], survey: Survey) -> Iterator[Problem]:
    """Yields what is wrong with a read replica's reading, which is empty if it lacks the topic."""
    for number, fetched in enumerate(reading):
        yield from _judge_served(log, number, fetched.records)
    served = {token_of(each) for fetched in reading for each in fetched.records}
    found = log.found if log.is_live else {}
    for record, copies in survey(log).items():
        deletion = record.excused.deletion
        if record.token in served:
            if not log.is_live or (deletion and record.token not in found):
                yield Problem(ERASURE, UNDELETED, (record,), patience_s=_REPLICA_LAG_S)
        elif record.token in found and not excuses.may_have_left(log, record):
            number, offset = found[record.token]
            fetched = reading[number] if number < len(reading) else Fetched([], 0, 0)
            is_tiered = any(each.medium is Medium.SEGMENT for each in copies)
            if fetched.records and fetched.records[0].offset < offset < fetched.end:
                yield Problem(RECORDS, HOLE, (record,))
            elif is_tiered and not excuses.is_held_at_replica(log, fetched, offset):
                yield Problem(RECORDS, BEHIND, (record,), patience_s=_REPLICA_LAG_S)
