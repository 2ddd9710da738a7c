"""Selects the local segments that retention deletes, following Kafka's UnifiedLog."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from aquifer_broker.log.base_state import BaseState


class RetentionReason(StrEnum):
    """Why local segments are deleted."""

    LOG_START_OFFSET = "log start offset"
    SIZE = "retention size"
    TIME = "retention time"


class SegmentSummary(NamedTuple):
    """A segment as retention sees it. `next_base_offset` is None for the active segment."""

    base_offset: int
    next_base_offset: int | None
    size_bytes: int
    largest_timestamp_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalRetentionPolicy:
    """Local retention limits; negative means unlimited.

    Attributes:
        retention_ms, retention_bytes: the local ones when segments are copied, the total ones otherwise.
        delete: whether time and size retention apply (`cleanup.policy`).
        copied_to_remote: segments may be deleted only once they are in remote storage or below the
            log start.
        log_start_offset: the kept start, below which nothing has to be copied.
        start_offset: local log start when segments are copied, else log start.
        size_bytes: of all local segments together.
    """

    retention_ms: int
    retention_bytes: int
    delete: bool
    copied_to_remote: bool
    log_start_offset: int
    start_offset: int
    high_watermark: int
    log_end_offset: int
    highest_offset_in_remote_storage: int
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RetentionDecision:
    """Result of one rule.

    Attributes:
        segments: how many of the oldest segments to delete.
        roll: the active segment breaches the limit; roll it so that it can be copied and deleted.
    """

    reason: RetentionReason
    segments: int
    roll: bool


def local_policy(state: BaseState, size_bytes: int) -> LocalRetentionPolicy:
    """Returns the retention limits and offsets of a log whose local segments total `size_bytes`."""
    config = state.config
    return LocalRetentionPolicy(
        retention_ms=config.effective_local_retention_ms,
        retention_bytes=config.effective_local_retention_bytes,
        delete=config.enforces_local_retention,
        copied_to_remote=config.copied_to_remote,
        log_start_offset=state.kept_start_offset,
        start_offset=(
            state.local_log_start_offset if config.copied_to_remote else state.log_start_offset
        ),
        high_watermark=state.high_watermark,
        log_end_offset=state.log_end_offset,
        highest_offset_in_remote_storage=state.highest_offset_in_remote_storage,
        size_bytes=size_bytes,
    )


def decide_local_retention(
    segments: Iterable[SegmentSummary],
    policy: LocalRetentionPolicy,
    reason: RetentionReason,
    now_ms: int,
) -> RetentionDecision:
    """Returns how many of the oldest segments the rule `reason` deletes, and whether to roll.

    The scan starts at the oldest segment and stops at the first that stays. Kafka applies the three
    rules in turn (log start, size, time), each to what the previous one left.

    Source: `UnifiedLog.deleteOldSegments`, `deletableSegments`, `isSegmentEligibleForDeletion`.
    """
    breaches = _rule(policy, reason, now_ms)
    count, roll = 0, False
    for segment in segments:
        upper_bound = (
            policy.log_end_offset if segment.next_base_offset is None else segment.next_base_offset
        )
        if policy.high_watermark < upper_bound or not breaches(segment):
            break
        is_active = segment.next_base_offset is None
        if is_active and policy.copied_to_remote and segment.size_bytes:
            roll = True  # Only a rolled segment can be copied, and then deleted.
        # An empty active segment stays, and so does a segment that tiering has yet to copy.
        if (is_active and not segment.size_bytes) or not _eligible(segment, upper_bound, policy):
            break
        count += 1
    return RetentionDecision(reason=reason, segments=count, roll=roll)


def _eligible(segment: SegmentSummary, upper_bound: int, policy: LocalRetentionPolicy) -> bool:
    """Whether tiering allows a segment that ends before `upper_bound` to be deleted.

    If segments are copied to remote storage, it must have been copied, or lie below the log start.
    """
    if not policy.copied_to_remote:
        return True
    if 0 < upper_bound <= policy.highest_offset_in_remote_storage + 1:
        return True  # Remote storage has all its records.
    following = segment.next_base_offset
    return following is not None and policy.log_start_offset >= following


def _rule(
    policy: LocalRetentionPolicy, reason: RetentionReason, now_ms: int
) -> Callable[[SegmentSummary], bool]:
    """Returns a predicate for whether a segment breaches the rule. Call it oldest segment first."""
    if reason is RetentionReason.LOG_START_OFFSET:
        return lambda segment: (
            segment.next_base_offset is not None and segment.next_base_offset <= policy.start_offset
        )
    if not policy.delete:
        return lambda _: False
    if reason is RetentionReason.SIZE:
        return _size_rule(policy)
    if policy.retention_ms < 0:
        return lambda _: False
    return lambda segment: now_ms - segment.largest_timestamp_ms > policy.retention_ms


def _size_rule(policy: LocalRetentionPolicy) -> Callable[[SegmentSummary], bool]:
    """Returns a predicate for whether a segment can go without the log falling below the size limit.

    The predicate counts each accepted segment as deleted, so call it once for each, oldest first.
    """
    surplus_bytes = policy.size_bytes - policy.retention_bytes
    if policy.retention_bytes < 0 or surplus_bytes < 0:
        return lambda _: False

    def breaches(segment: SegmentSummary) -> bool:
        nonlocal surplus_bytes
        if surplus_bytes < segment.size_bytes:
            return False
        surplus_bytes -= segment.size_bytes
        return True

    return breaches
