"""Plans remote retention from a segment listing, following Kafka's RLMExpirationTask.

The *lineage* is the leader's epochs with their start offsets. A segment is *valid* if its copy has
finished and it lies within the lineage.
"""

from bisect import bisect_right
from collections.abc import Iterable, Mapping
from itertools import accumulate

from aquifer_core.leader_epoch import (
    build_filtered_leader_epoch_map,
    is_segment_within_leader_epochs,
)
from aquifer_core.remote_log.retention_values import (
    RetentionCandidate,
    RetentionPlan,
    RetentionPolicy,
    RetentionReason,
)
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

__all__ = ["plan_retention"]

_State = RemoteLogSegmentState
_Segments = list[RemoteLogSegmentMetadata]


def plan_retention(
    segments: Iterable[RemoteLogSegmentMetadata],
    lineage: Mapping[int, int],
    policy: RetentionPolicy,
    now_ms: int,
) -> RetentionPlan:
    """Selects the remote segments of a partition to delete now.

    The plan lists them in this order:

    1. Segments below the log start offset, or beyond the time or size limit. This scan goes from
       the oldest segment up to the first valid one that is retained.
    2. Segments whose epochs all precede the lineage, and then abandoned copies.
    3. Unfinished deletions. The least recently attempted come first, so that a deletion that keeps
       failing does not starve the others.

    The rules differ from Kafka's in four ways:

    - Offsets that several segments have count once toward the size.
    - Unfinished copies do not count toward the size, and are deleted only when abandoned.
    - Deleting a segment below the log start offset reduces the remaining size.
    - A segment beyond the leader's log end is never deleted for being outside the lineage. It is
      the only copy if the leader has restarted with an empty disk.

    Args:
        segments: everything listed for the partition, in any order.
        lineage: leader epoch -> start offset of the leader's epoch cache, unfiltered.
        policy: effective settings and state of the leader's log.
        now_ms: wall clock.
    """
    ordered = sorted(
        {segment.segment_id: segment for segment in segments}.values(), key=_deletion_order
    )
    deletable = _before_copies_in_progress(ordered, policy)
    decision = _Decision(ordered, lineage, policy, now_ms)
    expired = decision.expired(
        [segment for segment in deletable if segment.state is _State.COPY_SEGMENT_FINISHED]
    )
    candidates = [
        *expired,
        *_before_lineage(
            deletable, lineage, policy, {chosen.metadata.segment_id for chosen in expired}
        ),
        *_abandoned(deletable, policy, now_ms),
        *_unfinished(deletable),
    ]
    return RetentionPlan(
        candidates=tuple(candidates),
        new_log_start_offset=decision.new_log_start_offset,
        remote_bytes=decision.weights.total_bytes,
    )


class _Decision:
    """Scans finished segments, oldest first, for those that the log start or a retention limit deletes.

    `weights` has the sizes of the valid segments. `_excess_bytes` is how much the log still exceeds
    its size limit, and `_chosen_until` the highest offset chosen for deletion so far.
    `_moved_until` is the highest chosen by a time or size limit, which moves the log start.
    """

    def __init__(
        self, ordered: _Segments, lineage: Mapping[int, int], policy: RetentionPolicy, now_ms: int
    ) -> None:
        self._lineage = build_filtered_leader_epoch_map(lineage)
        self._policy = policy
        # A segment expires if its timestamp is at most this. A negative `retention_ms` is no limit.
        self._cut_off_ms = now_ms - policy.retention_ms if policy.retention_ms >= 0 else -1
        self._valid = {
            segment.segment_id
            for segment in ordered
            if segment.state is _State.COPY_SEGMENT_FINISHED
            and is_segment_within_leader_epochs(
                segment_leader_epochs=segment.segment_leader_epochs,
                end_offset=segment.end_offset,
                log_end_offset=policy.log_end_offset,
                lineage=self._lineage,
            )
        }
        self.weights = _Weights(
            [segment for segment in ordered if segment.segment_id in self._valid]
        )
        self._excess_bytes = 0
        if policy.retention_bytes >= 0:
            total_bytes = policy.local_only_bytes + self.weights.total_bytes
            self._excess_bytes = max(0, total_bytes - policy.retention_bytes)
        self._chosen_until = -1
        self._moved_until = -1

    @property
    def new_log_start_offset(self) -> int | None:
        moved_to = self._moved_until + 1
        return moved_to if moved_to > self._policy.log_start_offset else None

    def expired(self, finished: _Segments) -> list[RetentionCandidate]:
        """Returns the segments to delete, from the oldest up to the first valid one that is retained.

        Segments that have no epoch in the lineage are skipped. A retained segment that is not valid
        does not end the scan.
        """
        chosen = []
        for segment in finished:
            if not any(epoch in self._lineage for epoch in segment.segment_leader_epochs):
                continue
            if (reason := self._reason(segment)) is not None:
                chosen.append(RetentionCandidate(metadata=segment, reason=reason))
            elif segment.segment_id in self._valid:
                break
        return chosen

    def _reason(self, segment: RemoteLogSegmentMetadata) -> RetentionReason | None:
        """Returns why a segment is to be deleted, or None if it is retained.

        If the segment is to be deleted, this also updates the scan's offsets and excess bytes.
        """
        valid = segment.segment_id in self._valid
        # Offsets that an already chosen segment has too free no further bytes.
        freed_bytes = self.weights.between(self._chosen_until, segment.end_offset) if valid else 0
        if self._below_log_start(segment):
            self._choose(segment, freed_bytes)
            return RetentionReason.LOG_START_OFFSET_BREACH
        if not valid:
            return None
        if segment.age_mark_ms <= self._cut_off_ms:
            reason = RetentionReason.RETENTION_TIME
        elif 0 < self._excess_bytes >= freed_bytes:
            # The excess is positive, and at least `freed_bytes`. So the log is too large, and
            # deleting this segment does not take it below its size limit.
            reason = RetentionReason.RETENTION_SIZE
        else:
            return None
        self._choose(segment, freed_bytes)
        self._moved_until = max(self._moved_until, segment.end_offset)
        return reason

    def _choose(self, segment: RemoteLogSegmentMetadata, freed_bytes: int) -> None:
        self._excess_bytes = max(0, self._excess_bytes - freed_bytes)
        self._chosen_until = max(self._chosen_until, segment.end_offset)

    def _below_log_start(self, segment: RemoteLogSegmentMetadata) -> bool:
        first_epoch = next(iter(self._lineage))
        return segment.end_offset < self._policy.log_start_offset and all(
            epoch <= first_epoch for epoch in segment.segment_leader_epochs
        )


class _Weights:
    """Sizes of possibly overlapping segments; each offset counts toward the first that contains it."""

    def __init__(self, ordered: _Segments) -> None:
        """Cuts the segments into pieces that do not overlap, and sums the sizes before each piece.

        `ordered` must be sorted by start offset. A piece is the part of a segment that no earlier
        segment covers, given as (first offset, last offset, segment). `_sums[i]` is the size in
        bytes of the first `i` pieces.
        """
        self._starts: list[int] = []
        self._pieces: list[tuple[int, int, RemoteLogSegmentMetadata]] = []
        covered_until = -1
        for segment in ordered:
            start = max(segment.start_offset, covered_until + 1)
            if start > segment.end_offset:
                continue
            self._starts.append(start)
            self._pieces.append((start, segment.end_offset, segment))
            covered_until = segment.end_offset
        self._sums = list(accumulate((_share(*piece) for piece in self._pieces), initial=0))
        self.total_bytes = self._sums[-1]

    def between(self, after: int, until: int) -> int:
        """Bytes of offsets in (after, until]."""
        return self._until(until) - self._until(after) if until > after else 0

    def _until(self, offset: int) -> int:
        """Returns the estimated bytes of all offsets up to and including `offset`."""
        # `index` pieces start at or before the offset. The last of them may count only in part.
        index = bisect_right(self._starts, offset)
        if index == 0:
            return 0
        start, end, segment = self._pieces[index - 1]
        if offset >= end:
            return self._sums[index]
        return self._sums[index - 1] + _share(start, offset, segment)


def _share(start: int, end: int, segment: RemoteLogSegmentMetadata) -> int:
    """Estimated size of part of a segment, assuming equal-sized records; exact for the whole."""
    offsets = segment.end_offset - segment.start_offset + 1
    return segment.segment_size_bytes * (end - start + 1) // offsets


def _deletion_order(segment: RemoteLogSegmentMetadata) -> tuple[int, int, bytes]:
    return segment.start_offset, segment.end_offset, segment.segment_id.id.raw


def _before_copies_in_progress(ordered: _Segments, policy: RetentionPolicy) -> _Segments:
    """Returns the segments that start before the first copy in progress; all if there is none."""
    first_copy_offset = next(
        (
            segment.start_offset
            for segment in ordered
            if segment.segment_id.id in policy.in_progress
        ),
        None,
    )
    return [
        segment
        for segment in ordered
        if first_copy_offset is None or segment.start_offset < first_copy_offset
    ]


def _unfinished(segments: _Segments) -> list[RetentionCandidate]:
    """Selects the unfinished deletions, least recently attempted first.

    Each attempt updates the segment's event time.
    """
    deleting = [segment for segment in segments if segment.state is _State.DELETE_SEGMENT_STARTED]
    return [
        RetentionCandidate(metadata=segment, reason=RetentionReason.DELETE_UNFINISHED)
        for segment in sorted(deleting, key=lambda segment: segment.event_timestamp_ms)
    ]


def _before_lineage(
    segments: _Segments, lineage: Mapping[int, int], policy: RetentionPolicy, chosen: set[object]
) -> list[RetentionCandidate]:
    """Selects the finished segments whose epochs all precede the lineage, except the ids in `chosen`.

    A segment that reaches the leader's log end is kept, because it may be the only copy.
    """
    if not lineage:
        return []
    earliest_epoch = min(lineage)
    return [
        RetentionCandidate(metadata=segment, reason=RetentionReason.NOT_IN_LINEAGE)
        for segment in segments
        if segment.state is _State.COPY_SEGMENT_FINISHED
        and segment.segment_id not in chosen
        and max(segment.segment_leader_epochs) < earliest_epoch
        and segment.end_offset < policy.log_end_offset
    ]


def _abandoned(
    segments: _Segments, policy: RetentionPolicy, now_ms: int
) -> list[RetentionCandidate]:
    """Selects the unfinished copies that began more than `copy_abandoned_after_ms` ago."""
    return [
        RetentionCandidate(metadata=segment, reason=RetentionReason.COPY_ABANDONED)
        for segment in segments
        if segment.state is _State.COPY_SEGMENT_STARTED
        and now_ms - segment.event_timestamp_ms > policy.copy_abandoned_after_ms
    ]
