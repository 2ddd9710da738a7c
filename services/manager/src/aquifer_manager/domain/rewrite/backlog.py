"""Decides from a listing of a partition's remote segments what to merge or compact now.

It also decides when to check the partition again. The unit of a rewrite is the *stretch*: one
finished segment, or several whose offsets overlap. A stretch's *level* is the number of times that
its bytes were merged. `FAN_IN` adjacent stretches of one level make a merge due. A *trim* rewrites
a single stretch without its deleted records.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.remote_log.replacement import FAN_IN
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.rewrite.limits import Limits
from aquifer_manager.domain.rewrite.stretches import Stretch, find_stretches, size_of

_MAX_MERGES: Final = 3
_MIN_LAST_MERGE: Final = 4
"""The fewest stretches that are worth merging when no more can join them."""
_TRIM_AFTER_GRACES: Final = 10
"""Grace periods between trims of a segment. Kafka Streams deletes records every 30 s, and each
rewrite leaves a copy for one period.
"""


@dataclass(slots=True, kw_only=True)
class Backlog:
    """The rewrites that a partition needs.

    Attributes:
        kept_start_offset: Rewrites drop only the deleted records below this offset, because the
            trash must be able to restore the later ones.
        compaction: The stretches that the due compaction pass covers; empty if none is due.
        merges: The inputs of each merge that is due. A merge with a single input is a trim.
        abandoned: Outputs of earlier rewrites that were never committed.
        undeleted: Segments that must leave the store before the compaction, so that no value
            outlasts its tombstone.
        foreign: The first offset that cannot be compacted because it has a segment of another
            lineage.
        waiting: The stretches that will be merged or compacted once they are more, or older.
        copies_wanted: Nothing more becomes due before this many new segments are copied, or
            `due_ms` is reached.
        due_ms: The earliest time at which the partition must be checked again.
    """

    log: LogDescription
    limits: Limits
    stretches: Sequence[Stretch]
    kept_start_offset: int
    compaction: Sequence[Stretch] = ()
    merges: list[Sequence[Stretch]] = field(default_factory=list)
    abandoned: Sequence[RemoteLogSegmentMetadata] = ()
    undeleted: Sequence[RemoteLogSegmentMetadata] = ()
    foreign: int | None = None
    waiting: Sequence[Stretch] = ()
    copies_wanted: int = FAN_IN
    due_ms: int = LONG_MAX

    @property
    def due(self) -> Sequence[Stretch]:
        """What the next run reads."""
        return self.compaction or [stretch for group in self.merges for stretch in group]

    def is_due(self, time_ms: int, now_ms: int) -> bool:
        """Returns whether `time_ms` has come. If it has not, lowers `due_ms` to at most `time_ms`."""
        if time_ms > now_ms:
            self.due_ms = min(self.due_ms, time_ms)
        return time_ms <= now_ms


def plan_rewrites(
    listed: Sequence[RemoteLogSegmentMetadata],
    log: LogDescription,
    limits: Limits,
    now_ms: int,
    *,
    may_merge: bool = True,
    kept_start_offset: int | None = None,
) -> Backlog:
    """Returns the merges, the trim and the compaction that are due for a partition.

    Args:
        listed: The partition's segments in all states, ordered by start offset.
        kept_start_offset: The offset from which the trash keeps deleted records. None means that
            there is no trash, so the kept start is the log start.
    """
    stretches = find_stretches(listed, log)
    kept_start = log.log_start_offset if kept_start_offset is None else kept_start_offset
    # An earlier rewrite may have dropped the first stretch's records below `deleted_below`. They
    # are gone, so the kept start cannot be lower than that.
    kept_start = max([kept_start, *(first.rewrite.deleted_below for first in stretches[:1])])
    backlog = Backlog(
        log=log,
        limits=limits,
        stretches=stretches,
        kept_start_offset=min(kept_start, log.log_start_offset),
    )
    unfinished = [
        segment
        for segment in listed
        if segment.state is not RemoteLogSegmentState.COPY_SEGMENT_FINISHED
    ]
    # These are the outputs of earlier rewrites that were never committed.
    backlog.abandoned = [
        segment
        for segment in unfinished
        if segment.rewrite and segment.state is RemoteLogSegmentState.COPY_SEGMENT_STARTED
    ]
    if may_merge:
        _plan_merges(backlog)
    _plan_trim(backlog, now_ms)
    if limits.config.compact:
        _plan_compaction(backlog, now_ms)
    if backlog.compaction:
        # Unfinished segments in the compacted range must leave the store first. Their values would
        # otherwise outlast the tombstones that the compaction removes.
        backlog.undeleted = [
            segment for segment in unfinished if segment.start_offset < backlog.compaction[-1].stop
        ]
    return backlog


def _plan_merges(backlog: Backlog) -> None:
    """Adds the merges that are due to the backlog, and notes which stretches wait for more.

    From each position, it forms a *run*: the adjacent small stretches that fit in one segment, and
    whose levels are not above the level of the first. There are three cases:

    * The run has `FAN_IN` stretches of the first one's level. It is merged up to the last of them.
    * The run ends before the partition's last stretch, so new copies can never join it. It is
      merged if it has at least `_MIN_LAST_MERGE` stretches.
    * Otherwise nothing is merged from this position.
    """
    stretches, limits, position = backlog.stretches, backlog.limits, 0
    while position < len(stretches):
        level = stretches[position].rewrite.merges
        if not _is_small(stretches[position], limits, _MAX_MERGES - 1):
            position += 1
            continue
        fitting = limits.fitting(stretches, position, limits.merge_span_ms)
        run = list(takewhile(lambda stretch: _is_small(stretch, limits, level), fitting))  # noqa: B023
        same_level_indexes = [
            index for index, stretch in enumerate(run) if stretch.rewrite.merges == level
        ]
        can_grow = position + len(run) == len(stretches)
        if len(same_level_indexes) >= FAN_IN:
            group = run[: same_level_indexes[-1] + 1]
        elif not can_grow and len(run) >= _MIN_LAST_MERGE:
            group = run
        else:
            if can_grow and not backlog.waiting:
                backlog.waiting = run
            if can_grow and not level:  # new copies have level 0, so they would join this run
                backlog.copies_wanted = min(backlog.copies_wanted, FAN_IN - len(run))
            position += 1
            continue
        backlog.merges.append(group)
        position += len(group)


def _is_small(stretch: Stretch, limits: Limits, max_merges: int) -> bool:
    """Whether a stretch may be merged.

    It must belong to the leader's log, have at most the level `max_merges`, be uncompacted, and be
    so small that `FAN_IN` stretches of its size fit in one segment.
    """
    return (
        stretch.is_in_lineage
        and stretch.rewrite.merges <= max_merges
        and stretch.size_bytes <= limits.max_bytes // FAN_IN
        and not any(segment.is_compacted for segment in stretch.segments)
    )


def _plan_trim(backlog: Backlog, now_ms: int) -> None:
    """Plans to rewrite the first stretch without its deleted records, if that is due.

    Only the output of an earlier rewrite is trimmed. Without the merge, expiration would have
    removed the small segments that held the deleted records, so a trim makes up for that. A segment
    is trimmed at most once per `trim_interval_ms`.
    """
    if not backlog.stretches:
        return
    first = backlog.stretches[0]
    is_merged_anyway = backlog.merges and backlog.merges[0][0] is first
    if is_merged_anyway:
        return
    is_valid_rewrite_output = first.rewrite.generation and first.is_in_lineage
    if not is_valid_rewrite_output:
        return
    first_stored_offset, interval_ms = (
        max(first.start, first.rewrite.deleted_below),
        trim_interval_ms(backlog.limits),
    )
    if first_stored_offset < backlog.kept_start_offset:
        if backlog.is_due(first.segments[0].event_timestamp_ms + interval_ms, now_ms):
            backlog.merges.insert(0, [first])
    elif first_stored_offset < backlog.log.log_start_offset:
        # The trash still keeps the deleted records. Nothing announces the end of its grace period,
        # which an operator can bring forward. This call only schedules another check, because
        # `is_due` records a future time in `backlog.due_ms`.
        backlog.is_due(now_ms + max(interval_ms, 1), now_ms)


def trim_interval_ms(limits: Limits) -> int:
    """The least time between two rewrites of a segment for deleted records."""
    return _TRIM_AFTER_GRACES * limits.grace_ms


def _plan_compaction(backlog: Backlog, now_ms: int) -> None:
    """Sets `backlog.compaction` if a pass is due by the rules of Kafka's LogCleanerManager.

    A pass covers the clean stretches and the dirty ones after them. It ends before the first
    stretch that is younger than the minimum compaction lag, or of another lineage.

    The pass is due if a tombstone's delete horizon or the maximum compaction lag is reached, if
    enough of the bytes are dirty, or if the last pass stopped inside a stretch. Each call of
    `backlog.is_due` also schedules a check for a time that has not come yet.
    """
    config = backlog.limits.config
    clean = list(
        takewhile(lambda stretch: stretch.is_in_lineage and not stretch.is_dirty, backlog.stretches)
    )
    # The remaining stretches wait for compaction, which a single new copy may make due.
    backlog.waiting, backlog.copies_wanted = backlog.stretches[len(clean) :], 1
    dirty = []
    for stretch in backlog.waiting:
        if not stretch.is_in_lineage:
            backlog.foreign = stretch.start
            break
        lag_ms = config.min_compaction_lag_ms
        if lag_ms and not backlog.is_due(stretch.newest_ms + lag_ms, now_ms):
            break
        dirty.append(stretch)
    deadlines = [
        stretch.rewrite.next_horizon_ms for stretch in clean if stretch.rewrite.next_horizon_ms >= 0
    ]
    deadlines += [_written_ms(stretch) + backlog.limits.compaction_lag_ms for stretch in dirty]
    covered = clean + dirty
    if (
        backlog.is_due(min(deadlines, default=LONG_MAX), now_ms)
        or size_of(dirty) >= max(1, size_of(covered) * config.min_cleanable_dirty_ratio)
        # The last compaction ran out of memory for keys inside the first dirty stretch.
        or any(stretch.rewrite.compacted_below for stretch in dirty[:1])
    ):
        backlog.compaction = covered


def _written_ms(stretch: Stretch) -> int:
    """Returns when a stretch was first written.

    It is at most the time of its copy, so that a future timestamp cannot put off compaction.
    """
    return min(
        stretch.rewrite.oldest_timestamp_ms,
        *(segment.event_timestamp_ms for segment in stretch.segments),
    )
