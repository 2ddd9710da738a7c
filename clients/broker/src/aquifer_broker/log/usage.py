"""Figures of a log for operators: where its records are, how it grew, and when it rolls."""

from collections.abc import Iterable
from typing import NamedTuple, Protocol

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.remote_log.local_log import ActiveSegment

from aquifer_broker.log.base_state import BaseState
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.diskless.batches import WalBatches
from aquifer_broker.log.state import LogState


class WalUsage(NamedTuple):
    """The records that are not released from WAL files; `end_offset` is exclusive."""

    start_offset: int
    end_offset: int
    size_bytes: int


class LogGrowth(NamedTuple):
    """The records from `start_offset` on, which were written since `since_ms`."""

    since_ms: int
    start_offset: int
    size_bytes: int


class Usage(Protocol):
    """The figures of one log, computed from memory alone. Sizes count batches as consumers receive them."""

    def wal(self) -> WalUsage | None:
        """The offsets and size of the records that still need WAL files, or None if there are none."""

    def growth(self) -> LogGrowth | None:
        """The growth since the first record or, if the first segment was loaded from disk, since
        that segment's newest record.
        """

    def records_per_batch(self) -> float:
        """The average in the newest diskless segment, or else in the active one; 0 if unknown."""

    def active_segment(self, diskless_segment_ms: int | None) -> ActiveSegment | None:
        """The size and roll times of the active segment, or None while it is empty."""


class LogUsage:
    """Implements `Usage` for a log on disk."""

    __slots__ = ("_state",)

    def __init__(self, state: LogState) -> None:
        self._state = state

    def wal(self) -> WalUsage | None:
        return wal_usage(self._state, self._state.segments.diskless.values())

    def growth(self) -> LogGrowth | None:
        """Returns how much was written since a known time, or None if no record has a timestamp.

        The time is that of the log's first record. For a first segment that was loaded from disk,
        only the newest timestamp is known, so the growth counts from that segment's end.
        """
        segments = self._state.segments
        first = segments.first
        if first.first_timestamp_ms is not None:
            return LogGrowth(first.first_timestamp_ms, first.base_offset, segments.logical_bytes)
        if first.max_timestamp_ms < 0:
            return None
        size_bytes = segments.logical_bytes - segments.logical_bytes_of(first)
        return LogGrowth(first.max_timestamp_ms, self._state.end_of(first), size_bytes)

    def records_per_batch(self) -> float:
        """Returns the average in the newest diskless segment, or else an estimate for the active one.

        The estimate counts the entries of the offset index, which has one for each batch only if
        the batches exceed the index interval. With smaller batches the result is 0, for unknown.
        """
        state = self._state
        active = state.segments.active
        summary = next(reversed(state.segments.diskless.values()), None)
        if summary is not None and summary.files:
            return (summary.end_offset - summary.offsets[0]) / len(summary.files)
        batches = active.offset_index_file.entry_count + 1
        may_share_entries = active.size_bytes <= 2 * batches * state.config.index_interval_bytes
        if may_share_entries:
            return 0
        return (state.log_end_offset - active.base_offset) / batches

    def active_segment(self, diskless_segment_ms: int | None) -> ActiveSegment | None:
        segments, config = self._state.segments, self._state.config
        active = segments.active
        if not active.size_bytes:
            return None
        summary = segments.diskless.get(active)
        return active_segment(
            config,
            size_bytes=segments.logical_bytes_of(active),
            max_timestamp_ms=active.max_timestamp_ms,
            roll_after_ms=active.roll_after_ms(config),
            diskless=summary,
            diskless_segment_ms=diskless_segment_ms,
        )


def wal_usage(state: BaseState, segments: Iterable[WalBatches]) -> WalUsage | None:
    """Returns the offsets and size of the records that still need WAL files, or None if none do."""
    first_needed_offset = max(state.wal_released_offset, state.kept_start_offset)
    start_offset, end_offset, size_bytes = LONG_MAX, 0, 0
    for segment in segments:
        if batches := range(segment.number_of(first_needed_offset), len(segment.files)):
            start_offset = min(start_offset, max(first_needed_offset, segment.offsets[0]))
            end_offset = segment.end_offset
            size_bytes += segment.size_of(batches)
    return WalUsage(start_offset, end_offset, size_bytes) if size_bytes else None


def active_segment(
    config: LogConfig,
    *,
    size_bytes: int,
    max_timestamp_ms: int,
    roll_after_ms: int,
    diskless: WalBatches | None,
    diskless_segment_ms: int | None,
) -> ActiveSegment:
    """Describes an active segment, including the time at which it rolls without further appends.

    Local retention causes such a roll, and so does `diskless_segment_ms`, the age limit of diskless
    segments. `diskless` is the segment's index of WAL batches, or None for a classic segment.
    """
    idle_roll_times_ms = []
    retention_ms = config.effective_local_retention_ms
    if config.enforces_local_retention and retention_ms >= 0 and max_timestamp_ms >= 0:
        idle_roll_times_ms.append(max_timestamp_ms + retention_ms)
    if diskless_segment_ms is not None and diskless is not None:
        age_ms = diskless.deferred_age_ms or diskless_segment_ms
        idle_roll_times_ms.append(diskless.started_ms + min(age_ms, config.max_segment_ms))
    return ActiveSegment(
        size_bytes=size_bytes,
        max_bytes=config.segment_bytes,
        roll_after_ms=min(roll_after_ms, LONG_MAX),
        idle_roll_at_ms=min(*idle_roll_times_ms, LONG_MAX) if idle_roll_times_ms else None,
        max_timestamp_ms=max_timestamp_ms,
    )
