"""The rules, as functions of the ledger and of what users have just seen. `checks.py` applies them."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from aquifer_core.formats.batches.records import Record as Read

from simulation.model import excuses
from simulation.model.ledger import Fate, Fetched, Group, Log, Medium, Record, Survey, token_of

RECORDS, GROUPS, TRUTH, ERASURE, STATUS, PATHS, SCHEDULES = range(1, 8)
LOST = "a record is lost"
DESTROYED = "a disaster has destroyed records"
NOT_RESTORED = "a deleted record cannot be restored"
RETURNED = "a record whose deletion was final has returned"
NOT_DRAINED = "a healthy cluster cannot drain a broker"
OUT_OF_FILES = "a broker runs out of files although its topics fit"
_LAG_S = 15
"""How long a new leader's high watermark, or a broker's view, can lag."""
_LOSSES = ("offsets_missing", "offsets_unreadable", "log_start_rose", "log_end_fell")


class Problem(NamedTuple):
    """A broken rule. One with `patience_s` counts only if it lasts that long in a cluster that is whole."""

    rule: int
    symptom: str
    records: tuple[Record, ...] = ()
    detail: str = ""
    patience_s: float = 0


def judge_topic(log: Log, survey: Survey) -> Iterator[Problem]:
    """Yields what is wrong with a topic, its records and its trash."""
    if not log.is_live:
        if log.topic and not log.excused.may_be_deleted:
            yield Problem(RECORDS, "the topic has vanished", (), log.name, _LAG_S)
        return
    if log.excused.final_s:
        yield Problem(ERASURE, "a topic whose deletion was final has returned", patience_s=_LAG_S)
    elif log.excused.deleted_s:
        yield Problem(ERASURE, "a deleted topic has returned unasked", patience_s=_LAG_S)
    if log.origin:
        for record in filter(excuses.is_final, excuses.take_over(log, log.origin)):
            yield Problem(ERASURE, RETURNED, (record,), f"in {log.name}")
    yield from judge_records(log, survey)
    yield from judge_erasure(log)


def judge_linked_topic(log: Log, survey: Survey) -> Iterator[Problem]:
    """Yields what is wrong with a link's copy. Until the promotion, it is the source that owes the records."""
    if log.is_live:
        yield from _judge_served(log, survey)


def judge_records(log: Log, survey: Survey) -> Iterator[Problem]:
    """Yields what is wrong with a reading, and notes what it has shown of the records."""
    yield from _judge_served(log, survey)
    found = log.found
    for record in log.stored:
        if record.token not in found:
            yield from _judge_missing(log, record, survey)


def _judge_served(log: Log, survey: Survey) -> Iterator[Problem]:
    found = log.found
    read = Counter(token_of(each) for fetched in log.reading for each in fetched.records)
    if foreign := sorted(found.keys() - {each.token for each in log.records}):
        yield Problem(RECORDS, "a record is read that was not written there", detail=str(foreign))
    keys = {token_of(each): each.key for fetched in log.reading for each in fetched.records}
    for record in log.readable():
        if keys[record.token] != record.key:
            yield Problem(RECORDS, "a record is read with another key", (record,))
        elif read[record.token] > 1:
            yield Problem(RECORDS, "a record is there twice", (record,))
        elif record.fate in (Fate.OPEN, Fate.ABORTED):
            yield Problem(RECORDS, "a record is read that was not committed", (record,))
        else:
            yield from _judge_found(record, *found[record.token])
            excuses.record_seen(log, record, survey)


def _judge_found(record: Record, partition: int, offset: int) -> Iterator[Problem]:
    is_in_place = record.offset in (offset, None) or record.excused.may_move
    if record.partition != partition or not is_in_place:
        yield Problem(RECORDS, "a record has moved", (record,), f"from {record.offset}")
    if record.excused.deletion and record.excused.deletion.is_confirmed:
        yield Problem(ERASURE, "a deleted record is served again", (record,), patience_s=_LAG_S)
    record.fate, record.offset = Fate.STORED, offset
    for companion in record.companions:  # A transaction is committed in all partitions or in none.
        companion.fate = Fate.STORED


def _judge_missing(log: Log, record: Record, survey: Survey) -> Iterator[Problem]:
    has_partition = record.partition < len(log.reading)
    _, end, high_watermark = log.reading[record.partition] if has_partition else Fetched([], 0, 0)
    offset = high_watermark if record.offset is None else record.offset
    if end < high_watermark and end <= offset:
        return  # An open transaction holds it back.
    if offset < end:
        excuses.record_missed(log, record)
    if excuses.is_given_up(record) or excuses.is_overwritten(log, record):
        return
    patience_s, copies = _LAG_S if offset >= high_watermark else 0, survey(log)[record]
    if excuses.is_destroyed(record, copies):
        yield Problem(STATUS, DESTROYED, (record,), "", patience_s / 5)
    else:
        places = sorted(f"{each.medium.name} {each.place}" for each in copies)
        yield Problem(RECORDS, LOST, (record,), f"of {log.name}; its copies: {places}", patience_s)


def lacks_segment(record: Record) -> bool:
    """Whether the cluster knows a record, and the store has lost its segment."""
    is_lost = any(each.medium is Medium.SEGMENT for each in record.excused.lost_copies)
    return is_lost and not (excuses.is_given_up(record) or record.excused.is_unaudited)


def judge_group(log: Log, group: Group) -> Iterator[Problem]:
    """Yields the readable records that a group is past without having got them."""
    found = log.found
    for record in log.readable():
        number, offset = found[record.token]
        is_skipped = offset < group.offsets.get(number, 0) and record.token not in group.got
        if is_skipped and not excuses.may_skip(group, log, record):
            detail = f"{group.name} is at {group.offsets}"
            yield Problem(GROUPS, "a group skips a record", (record,), detail)


def repeated_results(results: Iterable[Read]) -> list[bytes]:
    """Returns the tokens that an exactly-once application has processed twice."""
    counts = Counter(map(token_of, results))
    return [b"<%b>" % value.split()[0] for value, count in counts.items() if count > 1]


def erased(log: Log) -> Iterator[Record]:
    """Yields each value of a compacted topic that a tombstone has erased."""
    if not log.excused.compacted_s or log.origin:
        return
    keys = set()
    for record in reversed(log.stored):
        if not record.is_tombstone:
            if (record.key, record.partition) in keys:
                yield record
        elif excuses.can_erase(record):
            keys.add((record.key, record.partition))


def due_to_leave(logs: Sequence[Log]) -> Iterator[Record]:
    """Yields the records whose bytes must leave the bucket, of a topic name and the topics that
    were restored from it.
    """
    for log in logs:
        yield from (each for each in log.records if excuses.is_erased(log, each, logs))
        yield from (
            each for each in erased(log) if not excuses.may_outlast_tombstone(log, each, logs)
        )


def judge_erasure(log: Log) -> Iterator[Problem]:
    """Yields the erased values that are the last of their key again."""
    latest = {
        (number, each.key): token_of(each)
        for number, fetched in enumerate(log.reading)
        if fetched.end == fetched.high_watermark
        for each in fetched.records
    }
    for value in erased(log):
        if latest.get((value.partition, value.key)) == value.token:
            yield Problem(ERASURE, "an erased value has returned", (value,), patience_s=_LAG_S)


def damaged_partitions(findings: Iterable[Mapping[str, Any]]) -> Iterator[tuple[str, int]]:
    """Yields the partitions of which `aquifer status --json` reports a loss as an error."""
    for finding in findings:
        if finding["severity"] == "error" and finding["code"] in _LOSSES:
            yield from ((each["topic"], each["partition"]) for each in finding["partitions"])


def judge_hanging(first: Record) -> Iterator[Problem]:
    """Yields a problem unless a disaster explains why a record's transaction hangs.

    The operator's remedy would hide it.
    """
    if not first.excused.may_hang:
        yield Problem(RECORDS, "a transaction hangs", (first,))


def knows_of_rollback(findings: Iterable[Mapping[str, Any]]) -> bool:
    """Whether `aquifer status --json` fails because the database has lost commits."""
    return any((e["code"], e["severity"]) == ("database_outdated", "error") for e in findings)


def unnoticed(
    log: Log, records: Iterable[Record], noticed_s: Mapping[tuple[str, int], float]
) -> list[Record]:
    """Returns the missing records whose partition has had no finding since they were lost."""
    return [
        each
        for each in records
        if not each.excused.is_unaudited
        and noticed_s.get((log.name, each.partition), 0) <= each.excused.lost_s
    ]
