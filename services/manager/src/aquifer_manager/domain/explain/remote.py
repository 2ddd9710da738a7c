"""Explains why a remote segment is not yet deleted."""

from aquifer_core.errors import ErrorReason
from aquifer_core.remote_log.lineage import last_offset_in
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
    known = evidence.failing.get(segment.segment_id.id)
    if known is None:
        return None
    store = known.reason == ErrorReason.OBJECT_STORE_UNAVAILABLE.value
    return Explanation(
        question=WhyQuestion.NOT_DELETED,
        reason=WhyReason.STORE_UNREACHABLE if store else WhyReason.DELETION_FAILING,
        text=f"its deletion failed {known.attempts} times, most recently with {known.reason}",
        start_offset=segment.start_offset,
        end_offset=segment.end_offset,
        segment_id=segment.segment_id.id,
        for_ms=evidence.now_ms - known.first_failure_ms,
        last_error_reason=known.reason,
    )


def _unfinished_copy(evidence: Evidence, segment: RemoteLogSegmentMetadata) -> Explanation:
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
    held_up = _held_up(evidence, segment)
    if evidence.plan is None:
        unknown = evidence.log if isinstance(evidence.log, Unknown) else evidence.listing
        if held_up is None and isinstance(unknown, Unknown):
            return _explanation(segment, unknown.reason, unknown.text)
        return held_up or _due(evidence, segment, "the retention settings are unknown")
    for candidate in evidence.plan.candidates:
        if candidate.metadata.segment_id == segment.segment_id:
            return held_up or _due(evidence, segment, candidate.reason.value)
    new_start = evidence.plan.new_log_start_offset
    if new_start is not None and segment.end_offset < new_start:
        return held_up or _due(evidence, segment, "older segments are deleted first")
    return _kept(evidence, segment)


def _held_up(evidence: Evidence, segment: RemoteLogSegmentMetadata) -> Explanation | None:
    """Why expiration is not running or not completing."""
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
    """Why retention does not choose a finished segment."""
    log, retention = evidence.log, evidence.retention
    copying = None if isinstance(evidence.listing, Unknown) else evidence.listing.copying
    if copying is not None and segment.start_offset >= copying:
        text = f"retention stops at the copy in progress at {copying}"
        return _explanation(segment, WhyReason.BEHIND_COPY_IN_PROGRESS, text)
    if not isinstance(log, Unknown) and not is_in_lineage(log, segment):
        text = f"the leader's log ends at {log.log_end_offset}, epochs {log.lineage()}"
        shared = last_offset_in(segment, log.leader_epochs)
        if shared is not None and shared < segment.end_offset:
            text += (
                f"; offsets up to {shared} are in its lineage and can be read, the rest was given up."
                " The segment is deleted once the log start has passed its end"
            )
        return _explanation(segment, WhyReason.BEYOND_LOG_END, text)
    if evidence.config is not None and evidence.config.is_linked:
        text = "a link copies the topic, so it keeps what its source keeps"
        return _explanation(segment, WhyReason.RETENTION_UNLIMITED, text)
    if retention is None or (retention.retention_ms < 0 and retention.retention_bytes < 0):
        return _explanation(
            segment, WhyReason.RETENTION_UNLIMITED, "retention has no time or size limit"
        )
    if (first := _stays_first(evidence, segment, retention.retention_ms)) is not None:
        text = (
            f"older segments are deleted first, and the one at offset {first.start_offset} is"
            f" retained: {_age(evidence, first)}"
        )
        return _explanation(segment, WhyReason.BEHIND_OLDER_SEGMENTS, text)
    limits = [as_duration(retention.retention_ms)] if retention.retention_ms >= 0 else []
    if retention.retention_bytes >= 0:
        limits.append(as_bytes(retention.retention_bytes))
    text = f"{_age(evidence, segment)}; retention is {' or '.join(limits)}"
    return _explanation(segment, WhyReason.RETENTION_NOT_REACHED, text)


def _stays_first(
    evidence: Evidence, segment: RemoteLogSegmentMetadata, retention_ms: int
) -> RemoteLogSegmentMetadata | None:
    """The earlier segment that blocks time retention of this one; None if this one has not expired."""
    listing = evidence.listing
    if isinstance(evidence.log, Unknown) or isinstance(listing, Unknown) or retention_ms < 0:
        return None
    if segment.age_mark_ms > evidence.now_ms - retention_ms or listing.staying is None:
        return None
    return listing.staying if listing.staying.start_offset < segment.start_offset else None


def _age(evidence: Evidence, segment: RemoteLogSegmentMetadata) -> str:
    age_ms = evidence.now_ms - segment.age_mark_ms
    if segment.max_timestamp_ms < 0:
        return f"its newest timestamp is unknown; it was copied {as_duration(age_ms)} ago"
    if age_ms < 0:
        return f"its newest record is {-age_ms} ms in the future"
    return f"its newest record is {as_duration(age_ms)} old"


def _expiration(evidence: Evidence) -> TaskState | None:
    return evidence.tasks.get(TaskType.EXPIRATION)
