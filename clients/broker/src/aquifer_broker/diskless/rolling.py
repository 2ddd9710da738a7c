"""Chooses the diskless segments that roll by age, within a budget for the broker.

A roll costs the same whatever the segment holds: a copy, a share of a merge, a deletion and their
history. Putting it off costs the storage of WAL files, which grows with the delay. So a segment
that is *due* (old enough to roll) waits in a queue. Each queue earns *turns* at a fixed rate, a
roll uses one turn, and the queue of small segments earns the fewest. docs/internals/wal.md has the
resulting bounds.

A WAL epoch is numbered by its start in milliseconds, so epochs and times can be compared.
"""

import heapq
from collections.abc import Iterable
from enum import Enum
from math import inf
from typing import Final, NamedTuple

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.ports import Clock

from aquifer_broker.cluster.topic_kind import kind_of_log
from aquifer_broker.log.base import Log
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.diskless.batches import WalBatches

_FEW_SEGMENTS: Final = 32
"""A queue of this many segments has no budget. They cost a broker less than three dollars a month."""
_SMALL_BYTES: Final = 1 << 20
_SMALL_BATCHES: Final = 128
"""Reading this many batches from their WAL files costs more than the rest of a roll."""
_FULL_BYTES: Final = 32 << 20
_FULL_BATCHES: Final = 2048
"""It bounds the memory of a waiting segment, and its entries in PostgreSQL."""
_GROUP: Final = 4
"""Segments that roll together share most calls and commits. More of them would hold up the broker's clients."""
_EARLY_SHARE: Final = 0.1
"""The part of its age by which a segment may roll early to complete a group."""
_SHARE_OF_RETENTION: Final = 10
_MAX_SAVED_S: Final = 15.0
"""The longest pause between two choices that earns turns. A broker that was stopped must not catch up at once."""
# Its multiples spread evenly, for any number of partitions.
_GOLDEN_RATIO: Final = 0.618034


class _Queue(Enum):
    """The queues of active segments. A value is the seconds between two rolls."""

    URGENT = 1 / 32
    ORDINARY = 1.0
    SMALL = 20.0
    FOLLOWED = inf
    """Segments of logs that another broker tiers. Their rolls tier nothing, so they earn no turns."""


class OpenSegment(NamedTuple):
    """A log's active diskless segment, and whether this broker tiers the log."""

    log: Log
    batches: WalBatches
    is_led: bool


class RollBudget:
    """Decides which active segments roll now."""

    def __init__(
        self, segment_ms: int, clock: Clock, *, max_delay_ms: int, retention_check_ms: int
    ) -> None:
        """A segment is due at the age of `segment_ms`, and waits for at most `max_delay_ms` more."""
        self._segment_ms = segment_ms
        self._max_delay_ms = max_delay_ms
        self._retention_check_ms = retention_check_ms
        self._clock = clock
        self._chosen_s = clock.monotonic_s()  # When `choose` last ran.
        self._turns = dict.fromkeys(_Queue, 0.0)  # Each queue's balance, which may be negative.

    def choose(self, segments: Iterable[OpenSegment]) -> list[OpenSegment]:
        """Returns those of the broker's active `segments` that should roll, oldest first per queue.

        A segment has two ages: at `due_ms` it may roll, and at `latest_ms` it must. In between it
        waits for a turn of its queue, and afterwards it counts as urgent. The two ages differ only
        in a *crowded* queue, which has more than `_FEW_SEGMENTS` segments.

        As a side effect, a segment that may wait gets its `latest_ms` stored in `deferred_age_ms`.
        """
        now_ms, now_s = self._clock.now_ms(), self._clock.monotonic_s()
        passed_s = min(now_s - self._chosen_s, _MAX_SAVED_S)
        self._chosen_s = now_s
        queues: dict[_Queue, list[OpenSegment]] = {queue: [] for queue in _Queue}
        for segment in segments:
            queues[_queue_of(segment)].append(segment)
        due: dict[_Queue, list[OpenSegment]] = {queue: [] for queue in _Queue}
        # These may roll a little early, together with due segments of their queue.
        almost_due: dict[_Queue, list[OpenSegment]] = {queue: [] for queue in _Queue}
        for queue, members in queues.items():
            is_crowded = queue is not _Queue.URGENT and len(members) > _FEW_SEGMENTS
            for segment in members:
                log, batches, _ = segment
                due_ms = self._due_age_ms(log)
                latest_ms = self._latest_age_ms(segment, due_ms, now_ms) if is_crowded else due_ms
                batches.deferred_age_ms = latest_ms if latest_ms > due_ms else None
                # An age is measured both by the clock and in WAL epochs, back from the floor.
                floor = log.diskless.floor
                if log.is_older_than(batches, floor - due_ms, now_ms - due_ms):
                    # A restart resets `started_ms`, but must not begin the wait again. So the WAL
                    # epoch of the first batch is checked too.
                    is_late = batches.started_ms <= now_ms - latest_ms or batches.predates(
                        floor - latest_ms, now_ms - latest_ms
                    )
                    due[_Queue.URGENT if is_late else queue].append(segment)
                elif is_crowded and batches.started_ms <= now_ms - due_ms * (1 - _EARLY_SHARE):
                    almost_due[_Queue.URGENT if latest_ms <= due_ms else queue].append(segment)
        return [
            segment
            for queue in _Queue
            for segment in self._take_turns(queue, due[queue], almost_due[queue], passed_s)
        ]

    def _take_turns(
        self, queue: _Queue, due: list[OpenSegment], almost_due: list[OpenSegment], passed_s: float
    ) -> list[OpenSegment]:
        """Credits a queue with the turns earned in `passed_s`, and returns the segments to roll.

        Segments roll in groups of `_GROUP`, because a group shares calls and commits. A group rolls
        as soon as the queue has one turn, so that grouping delays no segment. The queue's balance
        then becomes negative. If too few segments are due, almost due ones fill up the group.
        """
        # At most one unused turn is carried over. `queue.value` is the seconds per turn.
        turns = min(self._turns[queue], 1) + passed_s / queue.value
        if queue is _Queue.URGENT:
            turns = max(turns, _FEW_SEGMENTS)
        chosen = []
        if due and turns >= 1:
            chosen = heapq.nsmallest(max(int(turns), _GROUP), due, key=_first_batch_ms)
            tiered_here = (segment for segment in almost_due if segment.is_led)
            chosen += heapq.nsmallest(_GROUP - len(chosen), tiered_here, key=_first_batch_ms)
        self._turns[queue] = turns - len(chosen)
        return chosen

    def _due_age_ms(self, log: Log) -> int:
        """Returns the age at which a log's active segment is due.

        For a partition's first segment the age is shortened by up to half, depending on the
        partition number, so that a topic's partitions roll at different times from then on.
        """
        age_ms = self._segment_ms
        if not log.active_base_offset:
            # A number between 0 and 1, which is spread evenly over the partitions.
            fraction = log.topic_id_partition.partition * _GOLDEN_RATIO % 1
            age_ms -= int(fraction * age_ms / 2)
        return min(age_ms, log.config.max_segment_ms)

    def _latest_age_ms(self, segment: OpenSegment, due_ms: int, now_ms: int) -> int:
        """Returns the age at which a due segment rolls even if its turn has not come.

        The wait beyond `due_ms` is limited by `max_delay_ms`, by `segment.ms` and by the topic's
        retention. A compacted topic with a `max.compaction.lag.ms` does not wait at all.
        """
        log, batches, _ = segment
        config = log.config
        has_deadline = config.compact and config.max_compaction_lag_ms < LONG_MAX
        delay_ms = 0 if has_deadline else min(self._max_delay_ms, config.segment_ms - due_ms)
        # `_spread` shortens a delay by an amount that differs from partition to partition.
        retention_delay_ms = min(delay_ms, _retention_delay_ms(config, due_ms))
        retention_age_ms = due_ms + _spread(log, retention_delay_ms)
        if (previous_latest_ms := batches.deferred_age_ms) is not None:
            # The retention may have been shortened since the previous call, which must not roll a
            # whole topic at once. So the previous result may stand for up to one retention check
            # interval, which is also how long Kafka takes to apply a new retention.
            age_at_check_ms = now_ms - batches.started_ms + _spread(log, self._retention_check_ms)
            retention_age_ms = max(retention_age_ms, min(previous_latest_ms, age_at_check_ms))
        return min(retention_age_ms, due_ms + _spread(log, delay_ms))


def _spread(log: Log, delay_ms: int) -> int:
    """Shortens a delay by up to a third, by an amount that is fixed for each partition.

    The delays of partitions that were written together then end at different times.
    """
    tip = log.topic_id_partition
    phase = (int.from_bytes(tip.topic_id.raw[-2:]) + tip.partition) * _GOLDEN_RATIO % 1
    return delay_ms - int(phase * delay_ms / 3)


def _queue_of(segment: OpenSegment) -> _Queue:
    """Returns the queue in which an active segment waits for its roll.

    A segment is urgent if it is full, holds records that are no longer needed, or has reached a
    tenth of the topic's size retention.
    """
    log, batches, is_led = segment
    size_bytes, count = batches.logical_bytes, len(batches.files)
    is_full = size_bytes >= _FULL_BYTES or count >= _FULL_BATCHES
    # Records are needless once they are deleted, or tiered by another broker. Their segment can be
    # dropped only after it has rolled.
    needless_below = log.log_start_offset if is_led else log.diskless.released_offset
    has_needless_records = needless_below > batches.base_offset
    if (
        is_full
        or has_needless_records
        or 0 <= _retention_bytes(log.config) <= size_bytes * _SHARE_OF_RETENTION
    ):
        return _Queue.URGENT
    if not is_led:
        return _Queue.FOLLOWED
    is_small = size_bytes < _SMALL_BYTES and count < _SMALL_BATCHES
    # A replicated log must not wait in the slow queue for small segments. Until it is tiered, only
    # the brokers' disks say which batches it has.
    return _Queue.SMALL if is_small and not kind_of_log(log).is_replicated else _Queue.ORDINARY


def _retention_delay_ms(config: LogConfig, due_ms: int) -> int:
    """Returns the longest delay of a due segment's roll that the topic's retention allows.

    A segment expires by its newest record, so a delay keeps its older records longer. The delay is
    therefore limited to a tenth of the retention time.
    """
    minutes, delay_ms = config.remote_log_retention_minutes, LONG_MAX
    retention_ms = config.retention_ms if minutes is None else minutes * 60_000
    if config.delete and retention_ms >= 0:
        delay_ms = retention_ms // _SHARE_OF_RETENTION
    if config.local_retention_ms >= 0:
        # The check of local retention would roll all segments of that age at once, outside the
        # budget. So the delay ends before a segment reaches that age.
        delay_ms = min(delay_ms, max(0, config.local_retention_ms - due_ms))
    return delay_ms


def _retention_bytes(config: LogConfig) -> int:
    """Returns the topic's size retention, or -1 if it has none."""
    if not config.delete:
        return -1
    remote_bytes = config.remote_log_retention_bytes
    return config.retention_bytes if remote_bytes is None else remote_bytes


def _first_batch_ms(segment: OpenSegment) -> int:
    """Returns when a segment's first batch was written.

    If the log was loaded since then, `started_ms` is too late, and the start of the oldest WAL
    epoch is the better estimate.
    """
    return min(segment.batches.started_ms, segment.batches.oldest_epoch)
