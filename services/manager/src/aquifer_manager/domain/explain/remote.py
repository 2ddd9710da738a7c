"""Explains why a remote segment is not yet deleted.

`Evidence` is a snapshot of the partition's state, in which a failed lookup is an `Unknown`. Its
`plan` says what retention would delete now, and its `work` is the manager's in-memory state. The
*expiration* is the task that deletes remote segments.
"""

from aquifer_core.errors import ErrorReason
from aquifer_core.remote_log.lineage import last_offset_in
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.amounts import as_bytes, as_duration

from aquifer_manager.domain.explain.evidence import (
    Evidence,
    Unknown,
    next_run,
    paused_text,
    reason_of_error,
)
from aquifer_manager.domain.explain.listing import is_in_lineage
from aquifer_manager.domain.explain.reasons import Explanation, WhyQuestion, WhyReason
from aquifer_manager.domain.partitions.topic_config import EXPIRATION_PAUSED_TEXT
from aquifer_manager.domain.scheduling.tasks import TaskState, TaskType

_State = RemoteLogSegmentState


def explain_not_deleted(evidence: Evidence, segment: RemoteLogSegmentMetadata) -> Explanation:
    """Why metadata still lists a segment."""
    deletion = evidence.tasks.get(TaskType.PARTITION_DELETION)
    if (failed := _failing(evidence, segment)) is not None:
        return failed
    if deletion is not None:
        text = "remote data of the whole partition is being deleted"
        return _explanation(segment, WhyReason.PARTITION_DELETION, text, deletion)
    if evidence.config is not None and not evidence.config.remote_storage_enable:
        text = "the topic is no longer tiered; a manager will delete its remote data"
        return _explanation(segment, WhyReason.PARTITION_DELETION, text)
    if segment.state is _State.DELETE_SEGMENT_STARTED:
        text = "its deletion has started and continues in the next expiration run"
        pending = _explanation(segment, WhyReason.DELETION_PENDING, text, _expiration(evidence))
        return _held_up(evidence, segment) or pending
    if segment.state is _State.COPY_SEGMENT_STARTED:
        return _unfinished_copy(evidence, segment)
    return _finished(evidence, segment)


def _explanation(
    segment: RemoteLogSegmentMetadata,
    reason: WhyReason,
    text: str,
    task: TaskState | None = None,
    for_ms: int | None = None,
) -> Explanation:
    """Builds an explanation, with the last error of the responsible `task`, if any.

    `for_ms` is how long the state has lasted. If the task is failing, its time without a success is
    used instead.
    """
    failing = task is not None and bool(task.last_error_reason)
    return Explanation(
        question=WhyQuestion.NOT_DELETED,
        reason=reason,
        text=text,
        start_offset=segment.start_offset,
        end_offset=segment.end_offset,
        segment_id=segment.segment_id.id,
        for_ms=task.without_success_ms if failing and task is not None else for_ms,
        last_error_reason=task.last_error_reason if task is not None else "",
        last_error=task.last_error if task is not None else "",
    )


def _failing(evidence: Evidence, segment: RemoteLogSegmentMetadata) -> Explanation | None:
    """Explains a segment whose deletion has failed, or returns None if no failure is known."""
    failure = evidence.failing.get(segment.segment_id.id)
    if failure is None:
        return None
    is_store_down = failure.reason == ErrorReason.OBJECT_STORE_UNAVAILABLE.value
    return Explanation(
        question=WhyQuestion.NOT_DELETED,
        reason=WhyReason.STORE_UNREACHABLE if is_store_down else WhyReason.DELETION_FAILING,
        text=f"its deletion failed {failure.attempts} times, most recently with {failure.reason}",
        start_offset=segment.start_offset,
        end_offset=segment.end_offset,
        segment_id=segment.segment_id.id,
        for_ms=evidence.now_ms - failure.first_failure_ms,
        last_error_reason=failure.reason,
    )


def _unfinished_copy(evidence: Evidence, segment: RemoteLogSegmentMetadata) -> Explanation:
    """Explains a copy that has not finished: it is running, has failed, or may be abandoned."""
    work, segment_id = evidence.work, segment.segment_id.id
    age_ms = max(0, evidence.now_ms - segment.event_timestamp_ms)
    if work is not None and segment_id in work.in_progress - work.failed.keys():
        return _explanation(
            segment, WhyReason.COPYING, f"its copy started {as_duration(age_ms)} ago", for_ms=age_ms
        )
    if work is not None and segment_id in work.failed:
        text = "the copy failed; the next run rolls it back"
        pending = _explanation(
            segment, WhyReason.DELETION_PENDING, text, evidence.tasks.get(TaskType.COPY)
        )
        return _held_up(evidence, segment) or pending
    if age_ms < evidence.copy_abandoned_after_ms:
        text = (
            f"no active copy is known; it started {as_duration(age_ms)} ago and counts as abandoned after"
            f" {as_duration(evidence.copy_abandoned_after_ms)}"
        )
        return _explanation(segment, WhyReason.COPY_DANGLING_YOUNG, text, for_ms=age_ms)
    return _held_up(evidence, segment) or _due(evidence, segment, "COPY_ABANDONED")


def _finished(evidence: Evidence, segment: RemoteLogSegmentMetadata) -> Explanation:
    """Explains a finished segment: either its deletion is due, or retention keeps it.

    If something stops the expiration task (`held_up`), that is reported in place of a due deletion.
    """
    held_up = _held_up(evidence, segment)
    if evidence.plan is None:
        if held_up is not None:
            return held_up
        # The plan is usually missing because the log or the listing could not be looked up.
        for lookup in (evidence.log, evidence.listing):
            if isinstance(lookup, Unknown):
                return _explanation(segment, lookup.reason, lookup.text)
        return _due(evidence, segment, "the retention settings are unknown")
    for candidate in evidence.plan.candidates:
        if candidate.metadata.segment_id == segment.segment_id:
            return held_up or _due(evidence, segment, candidate.reason.value)
    new_start = evidence.plan.new_log_start_offset
    if new_start is not None and segment.end_offset < new_start:
        return held_up or _due(evidence, segment, "older segments are deleted first")
    return _kept(evidence, segment)


def _held_up(evidence: Evidence, segment: RemoteLogSegmentMetadata) -> Explanation | None:
    """Explains why expiration is not running or not completing, or returns None if nothing stops it."""
    if isinstance(evidence.log, Unknown) and evidence.log.reason is WhyReason.LEADER_UNKNOWN:
        return _explanation(segment, evidence.log.reason, evidence.log.text)
    if evidence.work is not None and evidence.work.fenced:
        text = "metadata has a newer leader; waiting for that leader to register"
        return _explanation(segment, WhyReason.LEADER_FENCED, text)
    if evidence.pauses:
        return _explanation(segment, WhyReason.PAUSED, paused_text(evidence.pauses))
    if evidence.config is not None and evidence.config.expiration_paused:
        return _explanation(segment, WhyReason.PAUSED, EXPIRATION_PAUSED_TEXT)
    task = _expiration(evidence)
    if task is not None and task.last_error_reason:
        reason = reason_of_error(task.last_error_reason, WhyReason.EXPIRATION_FAILING)
        text = f"{task.consecutive_failures} expirations failed: {task.last_error}"
        return _explanation(segment, reason, text, task)
    return None


def _due(evidence: Evidence, segment: RemoteLogSegmentMetadata, why: str) -> Explanation:
    task = _expiration(evidence)
    when = "has no task on this manager" if task is None else f"is {next_run(task)}"
    return _explanation(segment, WhyReason.DELETION_DUE, f"{why}; the expiration {when}", task)


def _kept(evidence: Evidence, segment: RemoteLogSegmentMetadata) -> Explanation:
    """Explains why retention does not delete a finished segment.

    The first cause that applies is given: an earlier copy is in progress, the segment is outside
    the leader's lineage, the topic has no retention limit, an older segment must be deleted first,
    or the segment has not reached a limit.
    """
    log, retention = evidence.log, evidence.retention
    copy_start_offset = None if isinstance(evidence.listing, Unknown) else evidence.listing.copying
    if copy_start_offset is not None and segment.start_offset >= copy_start_offset:
        text = f"retention stops at the copy in progress at {copy_start_offset}"
        return _explanation(segment, WhyReason.BEHIND_COPY_IN_PROGRESS, text)
    if not isinstance(log, Unknown) and not is_in_lineage(log, segment):
        return _outside_lineage(log, segment)
    if evidence.config is not None and evidence.config.is_linked:
        text = "a link copies the topic, so it keeps what its source keeps"
        return _explanation(segment, WhyReason.RETENTION_UNLIMITED, text)
    if retention is None or (retention.retention_ms < 0 and retention.retention_bytes < 0):
        return _explanation(
            segment, WhyReason.RETENTION_UNLIMITED, "retention has no time or size limit"
        )
    if (blocking := _blocking_segment(evidence, segment, retention.retention_ms)) is not None:
        text = (
            f"older segments are deleted first, and the one at offset {blocking.start_offset} is"
            f" retained: {_age(evidence, blocking)}"
        )
        return _explanation(segment, WhyReason.BEHIND_OLDER_SEGMENTS, text)
    limits = [as_duration(retention.retention_ms)] if retention.retention_ms >= 0 else []
    if retention.retention_bytes >= 0:
        limits.append(as_bytes(retention.retention_bytes))
    text = f"{_age(evidence, segment)}; retention is {' or '.join(limits)}"
    return _explanation(segment, WhyReason.RETENTION_NOT_REACHED, text)


def _outside_lineage(log: LogDescription, segment: RemoteLogSegmentMetadata) -> Explanation:
    """Explains a segment that has records which are not in the leader's log."""
    text = f"the leader's log ends at {log.log_end_offset}, epochs {log.lineage()}"
    last_valid_offset = last_offset_in(segment, log.leader_epochs)
    if last_valid_offset is not None and last_valid_offset < segment.end_offset:
        text += (
            f"; offsets up to {last_valid_offset} are in its lineage and can be read, the rest was given up."
            " The segment is deleted once the log start has passed its end"
        )
    return _explanation(segment, WhyReason.BEYOND_LOG_END, text)


def _blocking_segment(
    evidence: Evidence, segment: RemoteLogSegmentMetadata, retention_ms: int
) -> RemoteLogSegmentMetadata | None:
    """Returns the earlier segment that has not expired, and so keeps this one from being deleted.

    Returns None if there is none, or if this segment has not expired by time either.
    """
    listing = evidence.listing
    if isinstance(evidence.log, Unknown) or isinstance(listing, Unknown) or retention_ms < 0:
        return None
    has_expired = segment.age_mark_ms <= evidence.now_ms - retention_ms
    first_unexpired = listing.staying
    if not has_expired or first_unexpired is None:
        return None
    return first_unexpired if first_unexpired.start_offset < segment.start_offset else None


def _age(evidence: Evidence, segment: RemoteLogSegmentMetadata) -> str:
    age_ms = evidence.now_ms - segment.age_mark_ms
    if segment.max_timestamp_ms < 0:
        return f"its newest timestamp is unknown; it was copied {as_duration(age_ms)} ago"
    if age_ms < 0:
        return f"its newest record is {-age_ms} ms in the future"
    return f"its newest record is {as_duration(age_ms)} old"


def _expiration(evidence: Evidence) -> TaskState | None:
    return evidence.tasks.get(TaskType.EXPIRATION)
