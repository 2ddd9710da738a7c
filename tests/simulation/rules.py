"""The rules about records, as functions of the ledger and of what consumers have just read. `checks.py` applies them."""

import re
from collections import Counter
from typing import NamedTuple

from simulation.ledger import HOUR_S, Fate, token_of

RECORDS, GROUPS, TRUTH, ERASURE, STATUS, PATHS = range(1, 7)
NOT_RESTORED = "a deleted record cannot be restored"
_PROMISE = re.compile(r"can bring (?:them|[\d,]+ of them) back for (?:(\d+)d)?(?:(\d+)h)?")
_FINAL = re.compile(r"records? of \S+ now\. That cannot be undone")
_ADMISSION = re.compile(r"may (have|still|be missing)|promotion is final")


class Fetched(NamedTuple):
    """What `read_committed` returns of a partition. `end` is the last stable offset."""

    records: list
    end: int
    high_watermark: int


class Problem(NamedTuple):
    """A broken rule. One with `patience_s` counts only if it lasts that long in a cluster that is whole."""

    rule: int
    symptom: str
    records: tuple = ()
    detail: str = ""
    patience_s: float = 0


def judge_records(log):
    """Yields what is wrong with a reading, and notes what it has shown of the records."""
    found, known = log.found, {each.token: each for each in log.records}
    read = Counter(token_of(each) for fetched in log.reading for each in fetched.records)
    if foreign := sorted(found.keys() - known.keys()):
        yield Problem(RECORDS, "a record is read that was not written there", detail=str(foreign))
    for record in log.records:
        if record.token not in found:
            yield from _judge_missing(log, record)
        elif read[record.token] > 1:
            yield Problem(RECORDS, "a record is there twice", (record,))
        elif record.fate in (Fate.OPEN, Fate.ABORTED):
            yield Problem(RECORDS, "a record is read that was not committed", (record,))
        else:
            yield from _judge_found(record, *found[record.token])


def _judge_found(record, partition, offset):
    if not record.may_move and (record.partition, record.offset) not in (
        (partition, offset),
        (partition, None),
    ):
        yield Problem(RECORDS, "a record has moved", (record,), f"to {offset}")
    record.fate, record.offset, record.may_move = Fate.STORED, offset, False
    if record.disaster == "disks":  # A lost object can be in a cache for a while.
        record.disaster = None


def _judge_missing(log, record):
    if record.fate is not Fate.STORED or record.kept_until_s is not None:
        return
    if log.is_overwritten(record):
        record.is_compacted = True
        return
    _, end, high_watermark = (log.reading[record.partition :] or [((), 0, 0)])[0]
    offset = high_watermark if record.offset is None else record.offset
    if end < high_watermark and end <= offset:
        return  # An open transaction holds it back.
    patience_s = 15 if offset >= high_watermark else 0  # A new leader's high watermark can lag.
    if record.disaster:
        yield Problem(STATUS, "a disaster has destroyed records", (record,), "", patience_s / 5)
    else:
        yield Problem(RECORDS, "a record is lost", (record,), patience_s=patience_s)


def judge_group(log, group):
    """Yields the readable records that a group is past without having got them."""
    found = log.found
    for record in log.stored:
        number, offset = found.get(record.token, (0, None))
        is_behind = offset is not None and offset < group.offsets.get(number, 0)
        may_be_missed = record.is_tombstone or (record.is_compacted and log.is_overwritten(record))
        if is_behind and not may_be_missed and record.token not in group.passed:
            detail = f"{group.name} is at {group.offsets}"
            yield Problem(GROUPS, "a group skips a record", (record,), detail)


def repeated_results(results):
    """Returns the tokens that an exactly-once application has processed twice."""
    counts = Counter(each.value for each in results)
    return [b"<%b>" % value.split()[0] for value, count in counts.items() if count > 1]


def erased(log):
    """Yields each value that a tombstone has erased, with that tombstone."""
    stored = log.stored if log.was_compacted and not log.origin else []
    tombstones = {}
    for record in reversed(stored):
        if record.is_tombstone and not record.disaster:
            tombstones[record.key, record.partition] = record
        elif tombstone := tombstones.get((record.key, record.partition)):
            yield record, tombstone


def judge_erasure(log):
    """Yields the erased values that are the last of their key again."""
    latest = {
        (n, each.key): token_of(each) for n, f in enumerate(log.reading) for each in f.records
    }
    for value, tombstone in erased(log):
        fetched = log.reading[value.partition]
        is_held = fetched.end < fetched.high_watermark or tombstone.kept_until_s == 0
        is_latest = latest.get((value.partition, value.key)) == value.token
        if is_latest and not is_held and not value.is_tombstone:
            yield Problem(ERASURE, "an erased value has returned", (value,), patience_s=15)


def promised_s(text):
    """Returns for how long a command says that the trash keeps what it deletes, or None if it does not say."""
    if promise := _PROMISE.search(text):
        return (24 * int(promise[1] or 0) + int(promise[2] or 0)) * HOUR_S
    return 0 if _FINAL.search(text) else None


def admits_change(outcome):
    """Whether a user knows that a command may have changed something, although it did not succeed."""
    return outcome.code is None or bool(_ADMISSION.search(outcome.text))
