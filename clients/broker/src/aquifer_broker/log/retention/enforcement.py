"""Applies local retention to a log."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import chain, islice, pairwise, takewhile

from aquifer_core.remote_log.local_log import RetentionPreview
from aquifer_core.runtime.checked_clock import expiry_time_ms

from aquifer_broker.log.append.roll import delete_segments, roll_log
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.retention.policy import (
    RetentionReason,
    SegmentSummary,
    decide_local_retention,
    local_policy,
)
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState


def start_after_retention(state: LogState, now_ms: int) -> int:
    """Returns the log start that a retention pass would leave, without deleting anything.

    If segments are copied to remote storage, the start stays, because only local copies are
    deleted.
    """
    start = state.log_start_offset
    if state.config.copied_to_remote:
        return start
    # Simulate the rules in turn. Each sees only the segments and bytes that the earlier ones left.
    expired_count, size_bytes = 0, state.segments.logical_bytes
    for reason in RetentionReason:
        remaining = islice(_summaries(state), expired_count, None)
        expired = decide_local_retention(remaining, local_policy(state, size_bytes), reason, now_ms)
        for segment in islice(
            state.segments.oldest_first(), expired_count, expired_count + expired.segments
        ):
            size_bytes -= state.segments.logical_bytes_of(segment)
            start = max(start, state.end_of(segment))
        expired_count += expired.segments
    return start


def delete_expired_segments(
    state: LogState, resources: LogResources, reason: RetentionReason, declared_start: int
) -> int:
    """Deletes the segments that breach one retention rule, and returns their number. Idempotent.

    `declared_start` is the new log start that the audit has been told to expect. A segment whose
    deletion would raise the log start further is left for the next retention pass.

    Raises:
        OSError: The disk failed.
    """
    decision = decide_local_retention(
        _summaries(state),
        local_policy(state, state.segments.logical_bytes),
        reason,
        expiry_time_ms(resources.clock),
    )
    expired = islice(state.segments.oldest_first(), decision.segments)
    deletable = list(takewhile(partial(_may_delete, state, declared_start), expired))
    if decision.roll or len(deletable) == len(state.segments):
        # Roll before deleting the active segment, so that there always is one.
        roll_log(state, resources, state.log_end_offset)
    if not deletable:
        return 0
    delete_segments(state, resources, deletable, decision.reason.value)
    return len(deletable)


def preview_retention(state: LogState, now_ms: int) -> RetentionPreview:
    """Returns what retention would delete permanently if expiration were not paused."""
    config = state.config
    policy = replace(
        local_policy(state, state.segments.logical_bytes),
        # Deleting the local copy of a remote segment is not permanent.
        delete=config.delete and not config.copied_to_remote,
    )
    segments = list(_summaries(state))
    # Count the oldest segments that would go: first by size, and then by time among the rest.
    count = decide_local_retention(segments, policy, RetentionReason.SIZE, now_ms).segments
    count += decide_local_retention(segments[count:], policy, RetentionReason.TIME, now_ms).segments
    # The offset after the last of those segments. The active segment has no `next_base_offset`.
    end_offset = (segments[count - 1].next_base_offset or state.log_end_offset) if count else 0
    size_bytes = sum(segment.size_bytes for segment in segments[:count])
    return RetentionPreview(
        config.retention_ms,
        config.retention_bytes,
        count,
        size_bytes,
        end_offset - 1,
    )


def _summaries(state: LogState) -> Iterator[SegmentSummary]:
    """Yields the segments as retention sees them.

    It is lazy, because the scan usually stops at the first of up to thousands of segments.
    """
    for segment, following in pairwise(chain(state.segments.oldest_first(), [None])):
        assert segment is not None
        timestamp_ms = segment.largest_timestamp_ms
        if state.config.copied_to_remote:
            # A timestamp in the future would keep this segment and all later ones on the disk, so
            # the file's time caps it. Retention in remote storage still uses the records' times.
            timestamp_ms = min(timestamp_ms, segment.last_modified_ms)
        yield SegmentSummary(
            segment.base_offset,
            None if following is None else following.base_offset,
            state.segments.logical_bytes_of(segment),
            timestamp_ms,
        )


def _may_delete(state: LogState, declared_start: int, segment: LogSegment) -> bool:
    """Whether an expired segment may be deleted now.

    `declared_start` is the new log start that the audit has been told to expect.
    """
    # Without a remote copy, deleting raises the log start, which must not pass `declared_start`.
    if not state.config.copied_to_remote and state.end_of(segment) > declared_start:
        return False
    end = state.end_of(segment)
    # A conversion needs the compacted part of this replica's own log. The remote copy may have come
    # from another replica, and may have values whose tombstones compaction has removed here.
    # The compacted part ends at `first_dirty_offset`. If that is 0, the whole segment counts.
    is_needed_for_conversion = (
        state.config.is_converting
        and state.config.copied_to_remote
        and state.was_compacted
        and state.log_start_offset < min(state.cleaned.first_dirty_offset or end, end)
    )
    if is_needed_for_conversion:
        return False
    # Only a segment of placeholders has a summary. Its placeholders keep their WAL files from being
    # deleted, until the records are released. They also detect a resent commit, until the floor
    # has reached their WAL epochs.
    summary = state.segments.diskless.get(segment)
    return summary is None or (
        state.end_of(segment) <= state.wal_released_offset
        and summary.newest_epoch <= state.wal_floor
    )
