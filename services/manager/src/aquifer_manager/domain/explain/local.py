"""Explains why a segment is not yet copied, or is still on a broker's disk.

`explain_local` tries the possible reasons in order. Each check returns an `Explanation`, or None if
its reason does not apply. `evidence.work` is the manager's in-memory state of the partition.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from aquifer_core.remote_log.local_log import ActiveSegment, LogDescription
from aquifer_core.remote_log.partition_role import TopicConfig
from aquifer_core.text.amounts import as_bytes, as_duration

from aquifer_manager.domain.explain.evidence import (
    Evidence,
    Unknown,
    next_run,
    paused_text,
    reason_of_error,
)
from aquifer_manager.domain.explain.reasons import Explanation, WhyQuestion, WhyReason
from aquifer_manager.domain.scheduling.tasks import Deferral, TaskType

_SAME_AS_TOTAL_RETENTION: Final = -2


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalSegment:
    """A segment on the leader's disk; the active one ends at the log's end and may be empty.

    Attributes:
        bytes_after: bytes of the local log after it.
    """

    start_offset: int
    end_offset: int
    active: bool
    max_timestamp_ms: int
    bytes_after: int


def local_segments(log: LogDescription) -> Iterator[LocalSegment]:
    """The leader's local segments, oldest first, the active one last."""
    remaining_bytes = log.local_bytes
    active_start = log.local_log_start_offset
    for segment in log.segments:
        remaining_bytes -= segment.size_bytes
        active_start = segment.end_offset + 1
        yield LocalSegment(
            start_offset=segment.base_offset,
            end_offset=segment.end_offset,
            active=False,
            max_timestamp_ms=segment.max_timestamp_ms,
            bytes_after=max(remaining_bytes, 0),
        )
    yield LocalSegment(
        start_offset=active_start,
        end_offset=log.log_end_offset - 1,
        active=True,
        max_timestamp_ms=-1,
        bytes_after=0,
    )


def explain_local(evidence: Evidence, log: LogDescription, segment: LocalSegment) -> Explanation:
    """Explains why a segment is still local. The first reason that applies is given."""
    return (
        _not_tiered(evidence, segment)
        or _already_remote(evidence, log, segment)
        or _not_to_be_copied(evidence, log, segment)
        or _fenced(evidence, segment)
        or _being_copied(evidence, segment)
        or _paused(evidence, segment)
        or _failing(evidence, segment)
        or _waiting(evidence, segment)
    )


def _explanation(segment: LocalSegment, reason: WhyReason, text: str) -> Explanation:
    return Explanation(
        question=WhyQuestion.STILL_LOCAL,
        reason=reason,
        text=text,
        start_offset=segment.start_offset,
        end_offset=segment.end_offset,
    )


def _not_tiered(evidence: Evidence, segment: LocalSegment) -> Explanation | None:
    config = evidence.config
    if config is None or config.remote_storage_enable:
        return None
    return _explanation(segment, WhyReason.TIERING_DISABLED, "remote.storage.enable is false")


def _already_remote(
    evidence: Evidence, log: LogDescription, segment: LocalSegment
) -> Explanation | None:
    """Explains why a copied segment is still on disk, or returns None if it is not copied yet."""
    if segment.active or segment.end_offset > evidence.highest_remote_offset():
        return None
    if segment.end_offset > log.highest_remote_offset:
        text = (
            f"copied up to offset {evidence.highest_remote_offset()}, but the broker's highest"
            f" remote offset is {log.highest_remote_offset}"
        )
        return _explanation(segment, WhyReason.BROKER_NOT_TOLD, text)
    kept = None if evidence.config is None else _kept_by(evidence.config, segment, evidence.now_ms)
    if kept is None:
        text = "it is past local retention; the broker's next check deletes it"
        return _explanation(segment, WhyReason.LOCAL_RETENTION_DUE, text)
    return _explanation(segment, WhyReason.LOCAL_RETENTION_NOT_REACHED, f"it is remote, and {kept}")


def _kept_by(config: TopicConfig, segment: LocalSegment, now_ms: int) -> str | None:
    """Says why local retention keeps a copied segment, or returns None if it is past a limit.

    A negative limit means unlimited, and a negative timestamp means unknown.
    """
    limit_ms = _local_limit(config.local_retention_ms, config.retention_ms)
    limit_bytes = _local_limit(config.local_retention_bytes, config.retention_bytes)
    age_ms = now_ms - segment.max_timestamp_ms
    if limit_ms >= 0 and segment.max_timestamp_ms >= 0 and age_ms > limit_ms:
        return None
    if 0 <= limit_bytes <= segment.bytes_after:
        return None  # The later segments alone fill the size limit.
    parts = []
    if limit_ms >= 0:
        parts.append(
            f"its newest record is {as_duration(age_ms)} old; local retention is {as_duration(limit_ms)}"
        )
    if limit_bytes >= 0:
        parts.append(
            f"{as_bytes(segment.bytes_after)} follow it; local retention is {as_bytes(limit_bytes)}"
        )
    return " and ".join(parts) or "local retention is unlimited"


def _local_limit(local: int, total: int) -> int:
    return total if local == _SAME_AS_TOTAL_RETENTION else local


def _not_to_be_copied(
    evidence: Evidence, log: LogDescription, segment: LocalSegment
) -> Explanation | None:
    """Explains a segment that is not eligible for a copy, or returns None if it is eligible."""
    config = evidence.config
    if segment.active:
        text = "it is the active segment; only rolled segments are copied"
        if log.active_segment is not None:
            text += f". {_when_it_rolls(log.active_segment, evidence.now_ms)}"
        elif segment.end_offset < segment.start_offset:
            text = "the active segment is empty; it rolls only after it has records"
        return _explanation(segment, WhyReason.ACTIVE_SEGMENT, text)
    if config is not None and config.remote_log_copy_disable:
        return _explanation(segment, WhyReason.COPY_DISABLED, "remote.log.copy.disable is true")
    if segment.end_offset < log.log_start_offset:
        text = f"the log starts at {log.log_start_offset}"
        return _explanation(segment, WhyReason.BELOW_LOG_START, text)
    if segment.end_offset + 1 > log.last_stable_offset:
        text = f"the last stable offset is {log.last_stable_offset}, high watermark {log.high_watermark}"
        return _explanation(segment, WhyReason.NOT_STABLE, text)
    return None


def _when_it_rolls(active: ActiveSegment, now_ms: int) -> str:
    """Returns a sentence that says at which size or time the active segment rolls.

    `active.roll_after_ms` is when `segment.ms` expires, which rolls the segment only with the next
    record. `active.idle_roll_at_ms`, if set, is when the broker rolls it even without a record.
    """
    size = f"at {as_bytes(active.max_bytes)} (segment.bytes; it has {as_bytes(active.size_bytes)})"
    ways = [size]
    idle_roll_at_ms = active.idle_roll_at_ms
    # `segment.ms` is not mentioned if the idle roll comes first.
    if idle_roll_at_ms is None or active.roll_after_ms < idle_roll_at_ms:
        wait_ms = active.roll_after_ms - now_ms
        record = (
            f"first record after {as_duration(wait_ms)} from now" if wait_ms > 0 else "next record"
        )
        ways.append(f"with the {record} (segment.ms)")
    if idle_roll_at_ms is not None:
        wait_ms = idle_roll_at_ms - now_ms
        when = f"within {as_duration(wait_ms)}" if wait_ms > 0 else "at the broker's next check"
        ways.append(f"{when} even if no record arrives")
    return f"It rolls {', or '.join(ways)}"


def _fenced(evidence: Evidence, segment: LocalSegment) -> Explanation | None:
    work = evidence.work
    if work is not None and work.fenced:
        text = "metadata has a newer leader; waiting for that leader to register"
        return _explanation(segment, WhyReason.LEADER_FENCED, text)
    return None


def _paused(evidence: Evidence, segment: LocalSegment) -> Explanation | None:
    if evidence.pauses:
        return _explanation(segment, WhyReason.PAUSED, paused_text(evidence.pauses))
    return None


def _being_copied(evidence: Evidence, segment: LocalSegment) -> Explanation | None:
    """Explains a segment whose copy is under way, or returns None if no copy has started."""
    work = evidence.work
    if work is None:
        return None
    unconfirmed_starts = [copy.metadata.start_offset for copy in work.uncommitted.values()]
    if segment.start_offset in unconfirmed_starts:
        text = "it is uploaded, but not yet committed in metadata"
        return _explanation(segment, WhyReason.COPY_UNCONFIRMED, text)
    if segment.start_offset in (copy.start_offset for copy in work.stored.values()):
        text = "it is uploaded, and will be committed after all older segments"
        return _explanation(segment, WhyReason.BEHIND_OLDER_SEGMENTS, text)
    under_way = work.in_progress - work.failed.keys()
    uploads = [copy.start_offset for key, copy in work.begun.items() if key in under_way]
    if segment.start_offset in uploads:
        return _explanation(segment, WhyReason.COPYING, "it is being uploaded")
    return None


def _failing(evidence: Evidence, segment: LocalSegment) -> Explanation | None:
    """Explains a segment by the copy task's last error, or returns None if there is none."""
    task = evidence.tasks.get(TaskType.COPY)
    if task is None or not task.last_error_reason:
        return None
    return Explanation(
        question=WhyQuestion.STILL_LOCAL,
        reason=reason_of_error(task.last_error_reason, WhyReason.COPY_FAILING),
        text=f"{task.consecutive_failures} copy runs failed, the next is {next_run(task)}: {task.last_error}",
        start_offset=segment.start_offset,
        end_offset=segment.end_offset,
        for_ms=task.without_success_ms,
        last_error_reason=task.last_error_reason,
        last_error=task.last_error,
    )


def _waiting(evidence: Evidence, segment: LocalSegment) -> Explanation:
    """Explains what an eligible segment waits for: older segments, quota, a slot or the next run."""
    task = evidence.tasks.get(TaskType.COPY)
    if task is None:
        text = "this manager has no copy task for it until the leader announces the partition"
        return _explanation(segment, WhyReason.LEADER_UNKNOWN, text)
    next_to_copy = evidence.highest_remote_offset() + 1
    if segment.start_offset > next_to_copy and not isinstance(evidence.log, Unknown):
        # Offsets that the leader has deleted are not copied, so the segment does not wait for them.
        next_to_copy = max(
            next_to_copy, evidence.log.log_start_offset, evidence.log.local_log_start_offset
        )
    if segment.start_offset > next_to_copy:
        text = f"copying resumes at offset {next_to_copy}; the copy task is {next_run(task)}"
        return _explanation(segment, WhyReason.BEHIND_OLDER_SEGMENTS, text)
    # `deferred` says why the task's last run had to stop: the quota, or its broker's upload slots.
    if task.deferred is Deferral.COPY_QUOTA and not task.running:
        text = f"the copy quota is exhausted; the copy is {next_run(task)}"
        return _explanation(segment, WhyReason.WAITING_FOR_COPY_QUOTA, text)
    if task.running or task.deferred or task.next_run_in_ms == 0:
        text = "its copy is due and queued"
        if task.deferred:
            text = "its broker is at the limit of concurrent uploads"
        return _explanation(segment, WhyReason.WAITING_FOR_COPY_SLOT, text)
    text = f"the copy task is {next_run(task)}"
    return _explanation(segment, WhyReason.WAITING_FOR_NEXT_RUN, text)
