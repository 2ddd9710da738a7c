"""A tail's figures for operators."""

from aquifer_core.remote_log.local_log import ActiveSegment

from aquifer_broker.log.base_state import BaseState
from aquifer_broker.log.tail.segments import TailSegments
from aquifer_broker.log.usage import LogGrowth, WalUsage, active_segment, wal_usage


class TailUsage:
    """Implements `Usage`."""

    __slots__ = ("_segments", "_state")

    def __init__(self, state: BaseState, segments: TailSegments) -> None:
        self._state = state
        self._segments = segments

    def wal(self) -> WalUsage | None:
        return wal_usage(self._state, self._segments.segments)

    def growth(self) -> LogGrowth | None:
        segments = self._segments.all
        if (since_ms := segments[0].first_timestamp_ms) is None:
            return None
        size_bytes = sum(segment.logical_bytes for segment in segments)
        return LogGrowth(since_ms, segments[0].base_offset, size_bytes)

    def records_per_batch(self) -> float:
        for segment in reversed(self._segments.all):
            if segment.files and not segment.is_folded:
                return (segment.end_offset - segment.base_offset) / len(segment.files)
        return 0

    def active_segment(self, diskless_segment_ms: int | None) -> ActiveSegment | None:
        """Describes the active segment and when it will roll. Returns None if it is empty."""
        active, config = self._segments.all[-1], self._state.config
        if not active.files:  # `files` has one item for each batch.
            return None
        return active_segment(
            config,
            size_bytes=active.logical_bytes,
            max_timestamp_ms=active.max_timestamp_ms,
            roll_after_ms=active.roll_after_ms(config),
            diskless=active,
            diskless_segment_ms=diskless_segment_ms,
        )
