"""Limits how much may go into one rewritten segment.

The inputs are *stretches*: single finished segments, or several whose offsets overlap.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Self

from aquifer_core.config.definitions import INT_MAX, LONG_MAX
from aquifer_core.remote_log.partition_role import RewriteConfig
from aquifer_core.remote_log.replacement import MAX_REWRITTEN_BYTES

from aquifer_manager.domain.partitions.topic_config import EffectiveRetention
from aquifer_manager.domain.rewrite.stretches import Stretch

_DAY_MS: Final = 24 * 3_600_000
_MAX_INPUTS: Final = 64
_MAX_EPOCHS: Final = 1000
_RETENTION_DIVISOR: Final = 10
_MAX_COMPACTION_LAG_MS: Final = 7 * _DAY_MS
_MIN_GRACE_MS: Final = 10_000
"""The shortest time that a replaced segment stays. It outlasts the plans and lookups that readers cache."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits of a rewritten segment.

    A segment expires by its newest record. The limits on its size and time span therefore bound how
    long its older records stay beyond their retention.

    Attributes:
        merge_span_ms, compaction_span_ms: The most by which the expiry times of the inputs may
            differ, in a merge and in a compaction.
        compaction_lag_ms: A record is compacted at this age, whatever the dirty ratio.
        grace_ms: How long replaced segments stay in the store.
    """

    config: RewriteConfig
    max_bytes: int
    merge_span_ms: int
    compaction_span_ms: int
    compaction_lag_ms: int
    grace_ms: int

    @classmethod
    def of(cls, config: RewriteConfig, retention: EffectiveRetention) -> Self:
        """Derives a topic's limits from its config and its retention.

        A segment may hold at most a tenth of the retention, in bytes and in time. A negative
        retention means no limit.
        """
        span_ms = min(_DAY_MS, _share(retention.retention_ms))
        lag_ms = min(config.max_compaction_lag_ms, _MAX_COMPACTION_LAG_MS)
        # A merged segment cannot be compacted until its newest record has the minimum lag. By then
        # its oldest record must not have passed the maximum lag. A merge may therefore span only
        # half of the time between the two lags.
        compaction_slack_ms = (
            (lag_ms - config.min_compaction_lag_ms) // 2 if config.compact else LONG_MAX
        )
        return cls(
            config=config,
            max_bytes=min(
                MAX_REWRITTEN_BYTES,
                config.segment_bytes,
                _share(retention.retention_bytes),
            ),
            merge_span_ms=min(span_ms, compaction_slack_ms),
            compaction_span_ms=span_ms if retention.retention_ms >= 0 else LONG_MAX,
            compaction_lag_ms=lag_ms,
            grace_ms=max(config.file_delete_delay_ms, _MIN_GRACE_MS),
        )

    @property
    def has_erasure_deadline(self) -> bool:
        """Whether the topic asks for erased values to leave sooner than they do by default."""
        return self.config.compact and self.compaction_lag_ms < _MAX_COMPACTION_LAG_MS

    def fitting(self, stretches: Sequence[Stretch], first: int, span_ms: int) -> Sequence[Stretch]:
        """Returns the longest run of adjacent stretches from index `first` that fits in one segment.

        The run has at least one stretch, even if that exceeds the limits. `span_ms` is the longest
        time allowed between the run's oldest and newest timestamps.
        """
        run: list[Stretch] = []
        size_bytes, oldest_ms, newest_ms, epochs = 0, LONG_MAX, -1, set[int]()
        for stretch in stretches[first : first + _MAX_INPUTS]:
            size_bytes += stretch.size_bytes
            oldest_ms = min(oldest_ms, stretch.rewrite.oldest_timestamp_ms)
            newest_ms = max(newest_ms, stretch.newest_ms)
            epochs.update(*(segment.segment_leader_epochs for segment in stretch.segments))
            if run and not (
                stretch.start == run[-1].stop
                and stretch.stop - run[0].start <= INT_MAX  # indexes hold 32-bit relative offsets
                and size_bytes <= self.max_bytes
                and newest_ms - oldest_ms <= span_ms
                and len(epochs) <= _MAX_EPOCHS
            ):
                break
            run.append(stretch)
        return run


def _share(limit: int) -> int:
    """Returns the part of a retention limit that one segment may take. A negative limit is none."""
    return limit // _RETENTION_DIVISOR if limit >= 0 else LONG_MAX
