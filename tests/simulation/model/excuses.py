"""Every reason for which a promise does not apply.

A record may be missing only if no copy survives, or if a user asked for that.

The simulation tells this module what users have asked for and what has happened. It never sees what
a command has printed.
"""

import math
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace

from aquifer_core.config.linked import LINKED
from aquifer_core.config.topic import is_coordinated

from simulation.model.ledger import (
    Copy,
    Deletion,
    Fate,
    Fetched,
    Group,
    Log,
    Manifest,
    Medium,
    Record,
    RecordExcuses,
    Survey,
    calm,
)
from simulation.model.policy import HOUR_S, Policy

SETTLING_S = 10
"""Within this much calm time, a change has reached every process and the cluster manifest."""
_BUCKET_LAG_S = 3
_OFFSETS_LAG_S = 30
"""For this long, only the database may have a group's progress."""
_MARGIN_S = 300
"""Nothing is demanded this close to the end of a grace period."""
_ERASURE_BOUND_S = 3 * HOUR_S + 12 * 60
"""See "When an erased value has left the bucket". The last two minutes are the delay of a WAL file's deletion."""
_LATENESS = 25 / 24
"""Deletions that are close together share a grace period, which extends it by this factor."""


# What the rules ask


def is_given_up(record: Record) -> bool:
    """Whether its topic need not serve a record, whatever copies it has."""
    return bool(record.excused.deletion) or record.excused.is_written_off


def is_destroyed(record: Record, copies: frozenset[Copy]) -> bool:
    """Whether a disaster has left no copy. While a disk has the record, a lost segment can be made again."""
    is_on_disk = any(each.medium is Medium.DISK for each in copies)
    return bool(record.excused.lost_copies) and not is_on_disk


def is_overwritten(log: Log, record: Record) -> bool:
    """Whether compaction may have removed a record."""
    if record.written_s > log.excused.compacted_s:
        return False
    return _is_old_tombstone(log, record) or any(
        (other.key, other.partition) == (record.key, record.partition)
        and other.written_s <= log.excused.compacted_s
        and _may_follow(log, other, record)
        for other in log.records
    )


def _is_old_tombstone(log: Log, record: Record) -> bool:
    return record.is_tombstone and record.written_s <= log.excused.tombstones_s


def _may_follow(log: Log, other: Record, record: Record) -> bool:
    """A write whose outcome is unknown would have been read if it had arrived, unless it has an excuse of its own."""
    may_be_gone = is_given_up(other) or other.excused.lost_copies or _is_old_tombstone(log, other)
    if not (other.fate is Fate.STORED or (other.fate is Fate.UNKNOWN and may_be_gone)):
        return False
    if other.offset is None or record.offset is None:
        return log.records.index(other) > log.records.index(record)
    return other.offset > record.offset


def is_kept(record: Record) -> bool:
    """Whether the trash must keep a record once it is deleted."""
    excused = record.excused
    if not excused.deletion or excused.lost_copies or excused.is_written_off:
        return False
    return _is_ahead(max(excused.deletion.since_s + excused.deletion.keep_s, record.promised_s))


def restorable(log: Log) -> list[Record]:
    """Returns the deleted records that consumers no longer get, and the trash must return."""
    found = log.found
    kept = (each for each in log.stored if is_kept(each) and each.token not in found)
    return [each for each in kept if not is_overwritten(log, each)]


def is_final(record: Record) -> bool:
    """Whether a record's deletion can no longer be undone."""
    deletion = record.excused.deletion
    return deletion is not None and deletion.final_s <= time.time()


def erasure_bound_s(clock_lead_s: float = 0) -> float:
    """Returns how long an erased value may stay in the bucket. A clock that was ahead delays deletions by its lead."""
    return _ERASURE_BOUND_S + clock_lead_s


def is_erased(log: Log, record: Record, family: Sequence[Log]) -> bool:
    """Whether `aquifer trash empty` must remove a record's bytes.

    A restored topic of its family may share its segment.
    """
    deletion = record.excused.deletion
    is_wanted = log.excused.is_erased or (deletion is not None and deletion.is_erased)
    return is_wanted and not any(each.origin and each.topic for each in family)


def may_outlast_tombstone(log: Log, value: Record, family: Sequence[Log]) -> bool:
    """Whether a value may stay in the bucket: its topic sets no bound, or it was deleted first and
    is kept or restored.
    """
    has_bound = "max.compaction.lag.ms" in log.configs and not log.excused.policies[0].compaction_s
    if not (log.is_live and is_coordinated(log.configs) and has_bound):
        return True
    return is_kept(value) or any(value.token in each.found for each in family if each.origin)


def is_held_at_replica(log: Log, fetched: Fetched, offset: int) -> bool:
    """Whether a transaction whose marker is not tiered can hold back an offset at a read replica."""
    is_unstable = fetched.end <= offset < fetched.high_watermark
    return is_unstable and any(each.is_transactional for each in log.records)


def is_in_trash(log: Log) -> bool:
    """Whether a topic is deleted, and the trash must return it."""
    until_s = max(log.seen_s + log.excused.keep_s, log.promised_s)
    return bool(log.topic) and not log.is_live and _is_ahead(until_s)


def may_skip(group: Group, log: Log, record: Record) -> bool:
    """Whether a group may be past a record that it has not got.

    It may have read from a replica that had compacted more.
    """
    is_compacted = record.excused.was_compacted and is_overwritten(log, record)
    # `aquifer consume` prints no header, so nobody knows whether it has got a tombstone.
    return record.token in group.excused.skipped or is_compacted or record.is_tombstone


def may_have_left(log: Log, record: Record) -> bool:
    """Whether a record that one consumer has got may be gone when the next one comes."""
    return is_given_up(record) or is_overwritten(log, record) or bool(record.excused.lost_copies)


def can_erase(tombstone: Record) -> bool:
    """Whether a tombstone still counts. One that a disaster has destroyed erases nothing."""
    return not (tombstone.excused.lost_copies or tombstone.excused.is_written_off)


def _is_ahead(time_s: float) -> bool:
    return time.time() < time_s - _MARGIN_S


# What users ask for


def ask_to_delete(
    log: Log, records: Iterable[Record], survey: Survey, since_s: float | None = None
) -> list[Record]:
    """Allows the deletion of records, and returns those that were safe until now.

    The trash keeps no untiered record of a topic that does not copy, and compaction can end any record's time there.
    """
    policies, copies, allowed = log.excused.policies, None, []
    graces_s = [each.grace_s for each in policies]
    for record in records:
        deletion = record.excused.deletion
        if deletion and deletion.gone_s is not None:
            continue
        keep_s, longest_s = min(graces_s), max(graces_s)
        if any(each.compaction_s < math.inf for each in policies):
            keep_s = 0
        if not all(each.is_copied for each in policies):
            copies = copies or survey(log)
            media = {each.medium for each in copies[record]}
            if Medium.SEGMENT not in media:
                keep_s = 0
            if media <= {Medium.DISK} and not any(each.is_copied for each in policies):
                longest_s = 0
        if not deletion:
            allowed.append(record)
            deletion = record.excused.deletion = Deletion(
                since_s=since_s or time.time(), keep_s=keep_s, longest_s=longest_s, asked_s=0
            )
        deletion.keep_s = min(deletion.keep_s, keep_s)
        deletion.longest_s = max(deletion.longest_s, longest_s)
        deletion.asked_s = calm.now_s
    return allowed


def deletion_refused(records: Iterable[Record]) -> None:
    for record in records:
        record.excused.deletion = None


def deletion_confirmed(records: Iterable[Record]) -> None:
    for record in records:
        if record.excused.deletion:
            record.excused.deletion.is_confirmed = True


def ask_for_policy(log: Log, policy: Policy) -> None:
    """Notes settings that may be in force from now on."""
    log.excused.policies.append(policy)


def policy_refused(log: Log) -> None:
    del log.excused.policies[1:]


def ask_to_expire(log: Log) -> None:
    """Notes `aquifer metadata confirm`."""
    log.excused.may_expire = True
    policies = log.excused.policies
    policies += [each._replace(is_paused=False) for each in policies if each.is_paused]


def apply_policies(log: Log, survey: Survey) -> list[Record]:
    """Allows what retention and compaction may have done since the topic was last seen.

    Returns the records that were safe until now.
    """
    excused, now_s = log.excused, time.time()
    active = [each for each in excused.policies if excused.may_expire and not each.is_paused]
    for policy in active:
        if policy.compaction_s < math.inf:
            excused.compacted_s = max(excused.compacted_s, now_s - policy.compaction_s)
            excused.tombstones_s = max(excused.tombstones_s, now_s - policy.tombstones_s)
    retention_s = min((each.retention_s for each in active), default=math.inf)
    due = [each for each in log.records if each.written_s + retention_s <= now_s]
    first_s = min((e.written_s + retention_s for e in due if not e.excused.deletion), default=0)
    return ask_to_delete(log, due, survey, max(first_s, log.seen_s))


def ask_to_keep_less(log: Log, before: Policy, after: Policy, survey: Survey) -> list[Record]:
    """Notes a topic's own setting that ends the grace period of records outside the store's trash.

    Returns those that were owed.
    """
    ends_all = after.compaction_s < before.compaction_s
    ends_untiered = before.is_copied and not after.is_copied
    owed = restorable(log)
    for record, copies in survey(log).items():
        # A copy may be unfinished for as long as a disk has its records.
        media = {each.medium for each in copies}
        is_dropped = (ends_untiered and media != {Medium.SEGMENT}) or (
            after.grace_s < before.grace_s and Medium.SEGMENT not in media
        )
        is_trashed = any(each.is_trashed for each in copies)
        if not is_trashed and (ends_all or is_dropped):
            _end_grace(record)
    return [each for each in owed if not is_kept(each)]


def ask_to_delete_segments(log: Log, survey: Survey) -> list[Record]:
    """Notes that tiering is switched off, which deletes what is or was in a segment."""
    tiered = [
        record
        for record, copies in survey(log).items()
        if any(each.medium is not Medium.DISK for each in copies | record.excused.lost_copies)
    ]
    return ask_to_delete(log, tiered, survey)


def ask_to_delete_topic(log: Log) -> None:
    if log.is_live:
        log.excused.may_be_deleted = True
        log.excused.keep_s = min(each.grace_s for each in log.excused.policies)


def topic_deletion_confirmed(log: Log) -> None:
    log.excused.deleted_s = calm.now_s


def ask_to_restore(log: Log) -> None:
    log.excused.deleted_s = None


def ask_to_erase(log: Log) -> None:
    """Notes `aquifer trash empty`."""
    if log.excused.may_be_deleted:
        log.excused.keep_s = log.promised_s = 0
    for record in log.records:
        _end_grace(record)


def erasure_confirmed(log: Log, had: Mapping[Record, frozenset[Copy]]) -> None:
    """Makes final whatever had been seen to be deleted before that command. `had` is a survey from then."""
    if not log.is_live:
        log.excused.final_s, log.excused.is_erased = time.time(), True
    for record in log.records:
        if (deletion := record.excused.deletion) and deletion.gone_s is not None:
            deletion.final_s, deletion.was_emptied = min(deletion.final_s, time.time()), True
            copies = had.get(record, frozenset())
            # Once tiering begins again, a record on a disk is copied with the live ones of its segment.
            if log.excused.policies[0].is_copied or all(
                e.medium is not Medium.DISK for e in copies
            ):
                copies = _in_use(copies)
            deletion.is_erased |= bool(copies) and all(each.is_trashed for each in copies)


def _end_grace(record: Record) -> None:
    if record.excused.deletion:
        record.excused.deletion.keep_s = record.promised_s = 0


def leave_at_source(log: Log) -> None:
    """Notes a promotion that did not wait for the last records. The link's source still has them."""
    found = log.found
    for record in log.records:
        record.excused.is_written_off |= record.token not in found


def ask_to_skip(group: Group, records: Iterable[Record]) -> None:
    group.excused.skipped.update(each.token for each in records)


def group_rewound(group: Group, log: Log) -> None:
    tokens = {each.token for each in log.records}
    group.once_passed |= group.got | group.excused.skipped
    group.got -= tokens
    group.excused.skipped -= tokens


# Disasters


@contextmanager
def disaster(
    logs: Sequence[Log], survey: Survey, *, is_rebuilt: bool = False, is_power_cut: bool = False
) -> Iterator[list[Log]]:
    """Excuses the records whose last copies are destroyed within the block. Afterwards, the list has the logs of those.

    A running cluster lets go of the other copies of what it has in a segment. A rebuild must use whatever is there.
    """
    before = [survey(log) for log in logs]
    harmed: list[Log] = []
    yield harmed
    for log, had in zip(logs, before, strict=True):
        for record, left in survey(log).items():
            record.excused.may_hang = True  # The survey does not follow markers.
            needed = had[record] if is_rebuilt else _in_use(_own(record, had[record]))
            is_left = bool(left) if is_rebuilt else not needed.isdisjoint(left)
            if needed and not is_left and not (is_power_cut and record.excused.is_flushed):
                record.excused.lost_copies, record.excused.lost_s = needed, time.monotonic()
                if log not in harmed:
                    harmed.append(log)


def disks_flushed(logs: Iterable[Log]) -> None:
    """Notes that minutes have passed, in which the kernel has written its page cache back."""
    for record in (each for log in logs for each in log.stored):
        record.excused.is_flushed = True


def disk_replaced(logs: Iterable[Log]) -> None:
    """The replicas on a new disk begin in its page cache."""
    for record in (each for log in logs for each in log.records):
        record.excused.is_flushed = False


def _own(record: Record, copies: frozenset[Copy]) -> frozenset[Copy]:
    """A live record is served from its segment, even if the trash has an input of the rewrite that made it."""
    live = frozenset(e for e in copies if e.medium is Medium.SEGMENT and not e.is_trashed)
    return live if live and not record.excused.deletion else copies


def _in_use(copies: frozenset[Copy]) -> frozenset[Copy]:
    segments = frozenset(each for each in copies if each.medium is Medium.SEGMENT)
    others = frozenset(each for each in copies if each.medium is not Medium.SPARE_SEGMENT)
    return segments or others or copies


def log_truncated(group: Group) -> None:
    """A group whose topic has lost its end is moved back."""
    group.excused.run += 1


def log_start_lost(log: Log) -> None:
    """A log start is on the replicas' disks, and can go back with them."""
    for record in log.records:
        if record.excused.deletion:
            record.excused.deletion.is_confirmed = False


def command_failed(logs: Iterable[Log]) -> None:
    """Notes that a topic may have been created or restored without an acknowledgement."""
    for log in logs:
        log.excused.doubted_s = calm.now_s


def database_lost(logs: Sequence[Log], lost_s: float, manifest: Manifest, survey: Survey) -> None:
    """Excuses what only the database had: a share group's last progress, and recent changes that
    were never acknowledged.
    """
    recent_s = lost_s - _BUCKET_LAG_S
    is_in_doubt = any(_is_recent(log.excused.doubted_s) or LINKED in log.configs for log in logs)
    for log in logs:
        if is_in_doubt:
            _forget_appearance(log, manifest, survey)
        if not (log.excused.deleted_s or log.excused.is_erased):
            _forget_erasure(log, recent_s, manifest)
        for record in log.records:
            record.excused.is_unaudited = True
            record.excused.may_hang |= record.fate is not Fate.STORED
            if record.accepted_s is not None and record.accepted_s > calm.now_s - _OFFSETS_LAG_S:
                record.excused.may_be_redelivered = True
            deletion = record.excused.deletion
            if deletion and not (deletion.is_confirmed or deletion.was_emptied):
                _forget_final_deletion(deletion, recent_s)


def last_changes_lost(
    logs: Iterable[Log], groups: Iterable[Group], lost_s: float, manifest: Manifest, survey: Survey
) -> None:
    """Excuses acknowledged changes too, because the bucket of a rebuild lacked them.

    That is so for a replica of the bucket that lags, for a database that was wrongly stated to be
    durable, and beside Apache Kafka, which waits for no manifest.
    """
    recent_s = lost_s - _BUCKET_LAG_S
    for group in groups:
        group.excused.skipped |= group.once_passed
        group.excused.run += 1
    for log in logs:
        excused, topic_id = log.excused, log.topic and log.topic.topic_id
        _forget_appearance(log, manifest, survey)
        if excused.deleted_s and _is_recent(excused.deleted_s) and topic_id not in manifest.deleted:
            excused.deleted_s = None
        _forget_erasure(log, recent_s, manifest)
        for record in log.records:
            record.excused.may_move |= record.written_s > recent_s
            record.excused.may_hang = True
            if deletion := record.excused.deletion:
                deletion.is_confirmed &= deletion.is_in_bucket or not _is_recent(deletion.asked_s)
                _forget_final_deletion(deletion, recent_s)


def _forget_appearance(log: Log, manifest: Manifest, survey: Survey) -> None:
    """A topic's creation or restore may be lost if it is recent, and the manifest lacks it."""
    excused, topic_id = log.excused, log.topic and log.topic.topic_id
    if _is_recent(log.appeared_s) and topic_id not in manifest.live:
        excused.may_be_deleted = True
        if topic_id not in manifest.deleted and not any(survey(log).values()):
            excused.keep_s = log.promised_s = 0  # Nothing is left of it.


def _forget_erasure(log: Log, recent_s: float, manifest: Manifest) -> None:
    excused, topic_id = log.excused, log.topic and log.topic.topic_id
    if (excused.final_s or 0) > recent_s and topic_id not in manifest.erased:
        excused.final_s, excused.is_erased = None, False


def _forget_final_deletion(deletion: Deletion, recent_s: float) -> None:
    if deletion.final_s > recent_s:
        deletion.final_s, deletion.is_erased = math.inf, False


def _is_recent(calm_s: float) -> bool:
    return calm_s > calm.now_s - SETTLING_S


# Apache Kafka


def kafka_may_not_tier(log: Log) -> None:
    """The trash has only what Kafka has copied.

    In an outage, its retention also expires the records of a copy that has failed.
    """
    ask_for_policy(log, log.excused.policies[0]._replace(is_copied=False))


def ask_kafka_to_delete(log: Log, records: Iterable[Record], survey: Survey) -> None:
    """Notes DeleteRecords or the deletion of a topic.

    Kafka does not tier the records first, though a copy may be under way.
    """
    kafka_may_not_tier(log)
    ask_to_delete(log, records, survey)


def kafka_topic_missed(log: Log) -> None:
    """The trash has no topics of Kafka. It owes the records of a deleted one as it owes any deleted record."""
    log.reading = []
    for record in log.stored:
        record_missed(log, record)


def leave_untiered(view: Log, survey: Survey) -> None:
    """A read replica owes only the records in its source's segments."""
    for record, copies in survey(view).items():
        segments = (each for each in copies if each.medium is Medium.SEGMENT)
        record.excused.is_written_off |= all(each.is_trashed for each in segments)


def kafka_lost(log: Log, survey: Survey) -> None:
    """Only Kafka knew its log starts within segments, and its topics without a segment."""
    copies = survey(log)
    for record in log.records:
        if deletion := record.excused.deletion:
            deletion.is_in_bucket = any(each.is_trashed for each in copies[record])
            deletion.is_confirmed &= deletion.is_in_bucket
    apply_policies(log, survey)
    log.excused.may_be_deleted |= not any(copies[e] for e in log.records if not is_given_up(e))


# What is seen. Most of it withdraws an excuse.


def topic_seen(log: Log, policy: Policy, survey: Survey, *, is_whole: bool) -> None:
    """Notes a topic's settings. Call it before the log gets its new reading."""
    excused, log.read_s = log.excused, time.monotonic()
    if not log.is_live:
        log.appeared_s = calm.now_s
        excused.may_expire = not log.topic
        excused.policies = []
        # A broker whose view lags can still list a topic that another has deleted. `judge_topic` bounds that time.
        if is_whole and not excused.deleted_s:
            excused.may_be_deleted, excused.keep_s = False, policy.grace_s
    excused.policies.append(policy)
    apply_policies(log, survey)
    others = [] if is_whole else excused.policies[1:-1]
    excused.policies = [policy, *others]


def topic_missed(log: Log, survey: Survey) -> None:
    apply_policies(log, survey)
    if not any(each.grace_s for each in log.excused.policies):
        log.excused.final_s = time.time()


def record_seen(log: Log, record: Record, survey: Survey) -> None:
    excused = record.excused
    excused.may_move = False
    if (deletion := excused.deletion) and deletion.gone_s is None:
        deletion.since_s = time.time()
        if deletion.asked_s < calm.now_s - SETTLING_S:
            excused.deletion = None
    if excused.lost_copies:  # A cache can serve what has no copy.
        media = {Medium.SEGMENT, *(each.medium for each in excused.lost_copies)}
        if any(each.medium in media for each in survey(log)[record]):
            excused.lost_copies = frozenset()


def record_missed(log: Log, record: Record) -> None:
    """Notes that a record below the end of its partition is not served."""
    if is_overwritten(log, record):
        record.excused.was_compacted = True
    elif deletion := record.excused.deletion:
        if deletion.gone_s is None:
            deletion.gone_s = calm.now_s
        if not deletion.longest_s:
            deletion.final_s = min(deletion.final_s, time.time())
        elif deletion.gone_s < calm.now_s - SETTLING_S:
            latest_s = time.time() + deletion.longest_s * _LATENESS + _MARGIN_S
            deletion.final_s = min(deletion.final_s, latest_s)


def take_over(copy: Log, origin: Log) -> list[Record]:
    """Notes that a topic of restored segments owes what it has served once.

    Returns the originals that it serves for the first time.
    """
    for original in origin.records[len(copy.records) :]:
        copy.records.append(replace(original, excused=RecordExcuses(is_written_off=True)))
    found, arrived = copy.found, []
    for record, original in zip(copy.records, origin.records, strict=False):
        if not record.excused.is_written_off:
            continue
        record.fate, record.offset = original.fate, original.offset
        if record.token in found:
            lost, may_move = original.excused.lost_copies, original.excused.may_move
            record.excused = RecordExcuses(lost_copies=lost, may_move=may_move)
            arrived.append(original)
            _end_grace(original)
    return arrived


def acceptance_confirmed(records: Iterable[Record]) -> None:
    for record in records:
        record.accepted_s, record.excused.may_be_redelivered = calm.now_s, False


def loss_accepted(log: Log, survey: Survey, numbers: Sequence[int] = ()) -> None:
    """Notes `aquifer scrub --accept-loss` for some partitions, or for all.

    It must not give up a record that is still on the disks of all its replicas.
    """
    partitions = log.topic.partitions if log.topic and log.is_live else ()
    replicas = {each.partition_index: len(each.replica_nodes) for each in partitions}
    replicas = {
        number: count for number, count in replicas.items() if number in (numbers or replicas)
    }
    for record, copies in survey(log).items():
        if sum(each.medium is Medium.DISK for each in copies) == replicas.get(record.partition):
            record.excused.lost_copies = frozenset()


def auditable(log: Log) -> list[Record]:
    """Returns the records that an audit sees now.

    The last reading may have some that a disaster has destroyed since.
    """
    return [each for each in log.readable() if each.excused.lost_s <= log.read_s]


def audited(records: Iterable[Record]) -> None:
    """Notes that `aquifer status` has run. "Records that are written and lost between two audits go unnoticed"."""
    for record in records:
        record.excused.is_unaudited = False


def write_off(log: Log, record: Record) -> None:
    """Ends all claims to a record whose loss has been reported or noticed."""
    excused = record.excused
    # After a lost region, nothing remembers the records that had left no trace in the bucket.
    is_forgotten = excused.lost_copies and excused.is_unaudited
    log.has_lost_records |= not (excused.deletion or is_forgotten)
    excused.is_written_off, excused.deletion = True, None
