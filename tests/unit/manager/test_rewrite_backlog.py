"""What is merged and compacted when."""

import random
from dataclasses import replace

import builders
import pytest
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.remote_log.local_log import LogQuery
from aquifer_core.remote_log.partition_role import RewriteConfig
from aquifer_core.segment import SegmentRewrite
from aquifer_core.state import RemoteLogSegmentState
from aquifer_manager.domain.partitions.topic_config import EffectiveRetention
from aquifer_manager.domain.rewrite.backlog import plan_rewrites
from aquifer_manager.domain.rewrite.limits import Limits
from fixtures.manager.world import SimulatedLog

TIP = builders.topic_id_partition()
ROLL_MS, DAY_MS = 600_000, 86_400_000
STARTED, FINISHED, DELETING, _ = RemoteLogSegmentState
CONFIG = RewriteConfig(
    segment_bytes=1 << 30,
    index_interval_bytes=4096,
    file_delete_delay_ms=60_000,
    compact=False,
    delete_retention_ms=DAY_MS,
    min_cleanable_dirty_ratio=0.5,
    min_compaction_lag_ms=0,
    max_compaction_lag_ms=LONG_MAX,
)


def roll(number, last=None, *, size=1000, state=FINISHED, epochs=None, time_ms=None, **rewrite):
    """Roll n has offset n, and was written at n times ten minutes."""
    last = number if last is None else last
    time_ms = last * ROLL_MS if time_ms is None else time_ms
    made = SegmentRewrite(**{"generation": 1, "oldest_timestamp_ms": number * ROLL_MS} | rewrite)
    return builders.remote_segment(
        TIP, number, last, epochs, segment_size_bytes=size, state=state,
        max_timestamp_ms=time_ms, event_timestamp_ms=last * ROLL_MS, rewrite=made if rewrite else None,
    )  # fmt: skip


def plan(
    segments, *, now_ms=0, retention=(-1, -1), released=LONG_MAX, start=0, may_merge=True, **config
):
    log = SimulatedLog(TIP, log_start_offset=start, epochs=(LeaderEpochEntry(0, start),))
    described = replace(log.describe(LogQuery(topic_id_partition=TIP)), released_offset=released)
    limits = Limits.of(
        replace(CONFIG, **config),
        EffectiveRetention(retention_ms=retention[0], retention_bytes=retention[1]),
    )
    return plan_rewrites(
        sorted(segments, key=lambda each: each.start_offset),
        described,
        limits,
        now_ms,
        may_merge=may_merge,
    )


def spans(groups):
    return [(each[0].start, each[-1].stop - 1) for each in groups]


def merge_all(segments, **options):
    """Returns the segments and the bytes written."""
    written = 0
    while groups := plan(segments, **options).merges:
        for group in groups:
            [(first, last)], size = spans([group]), sum(each.size_bytes for each in group)
            merges = max(each.rewrite.merges for each in group) + 1
            segments = [each for each in segments if not first <= each.start_offset <= last]
            segments.append(roll(first, last, size=size, merges=merges))
            written += size
    return segments, written


@pytest.mark.parametrize("retention_ms", [7 * DAY_MS, 30 * DAY_MS, -1])
@pytest.mark.parametrize("at_once", [1, 13, 1008])
def test_a_week_of_rolls_is_at_most_40_segments_and_each_byte_is_written_at_most_three_times(
    retention_ms, at_once
):
    segments, written = [], 0
    for first in range(0, 1008, at_once):
        new = [roll(each) for each in range(first, min(first + at_once, 1008))]
        segments, more = merge_all(segments + new, retention=(retention_ms, -1))
        written += more
        assert len(segments) <= 40
    assert written <= 3 * 1008 * 1000
    late_ms = max((each.end_offset - each.start_offset) * ROLL_MS for each in segments)
    assert late_ms <= min(DAY_MS, retention_ms // 10 if retention_ms > 0 else DAY_MS)


@pytest.mark.parametrize(
    ("options", "most"),
    [({"retention": (-1, 400_000)}, 40_000), ({"segment_bytes": 30_000}, 30_000)],
)
def test_a_merged_segment_respects_the_size_limits(options, most):
    rng = random.Random(1)
    segments, _ = merge_all(
        [roll(each, size=rng.randrange(3000)) for each in range(100)], **options
    )
    assert len(segments) < 30
    assert max(each.segment_size_bytes for each in segments) <= most


def test_nothing_is_due_until_as_many_copies_as_it_says():
    for count in range(8):
        backlog = plan([roll(0, 7, merges=1), *map(roll, range(8, 8 + count))])
        assert (backlog.merges, backlog.copies_wanted) == ([], 8 - count)


@pytest.mark.parametrize(
    "wall",
    [
        [],
        [roll(10, size=9 << 20)],
        [roll(10, time_ms=400 * DAY_MS)],
        [roll(10), roll(10, epochs={7: 10})],
        [roll(10, compacted_below=11)],
        [roll(10, merges=3)],
        [roll(10, state=DELETING)],
    ],
    ids=["gap", "large", "future", "other lineage", "compacted", "merged enough", "deleted"],
)
def test_a_merge_stops_at(wall):
    segments = [*map(roll, range(10)), *wall, *map(roll, range(11, 20))]
    assert spans(plan(segments).merges) == [(0, 9), (11, 19)]


def test_only_released_segments_with_live_records_are_merged_and_only_if_merging_is_on():
    segments = list(map(roll, range(30)))
    assert spans(plan(segments, start=5, released=20).merges) == [(5, 19)]
    assert plan(segments, may_merge=False).merges == []


def test_overlapping_copies_go_together_and_the_later_generation_is_read():
    newer, older = roll(3, 5, merges=0), roll(4, 6)
    [group] = plan([*map(roll, (0, 1, 2, 7, 8, 9, 10)), newer, older]).merges
    assert group[3].pieces() == [(range(3, 6), newer), (range(6, 7), older)]


def test_a_rewritten_segment_with_deleted_records_is_rewritten_once_it_is_ten_minutes_old():
    merged = roll(0, 7, merges=1)
    early = plan([merged], start=3, now_ms=7 * ROLL_MS)
    assert (early.merges, early.due_ms) == ([], 8 * ROLL_MS)
    assert spans(plan([merged], start=3, now_ms=8 * ROLL_MS).merges) == [(0, 7)]
    assert plan([roll(0, 7, deleted_below=3)], start=3, now_ms=DAY_MS).merges == []


CLEAN = roll(0, 9, size=10_000, compacted_below=10)


@pytest.mark.parametrize(
    ("segments", "options", "covered"),
    [
        ([CLEAN], {"now_ms": 100 * DAY_MS}, None),
        ([CLEAN, roll(10, size=9_999)], {}, None),
        ([CLEAN, roll(10, size=10_000)], {}, (0, 10)),
        ([CLEAN, roll(10)], {"now_ms": 10 * ROLL_MS + 4999, "max_compaction_lag_ms": 5000}, None),
        (
            [CLEAN, roll(10)],
            {"now_ms": 10 * ROLL_MS + 5000, "max_compaction_lag_ms": 5000},
            (0, 10),
        ),
        ([CLEAN, roll(10, time_ms=LONG_MAX // 2)], {"now_ms": 8 * DAY_MS}, (0, 10)),
        (
            [roll(0), roll(1), roll(2)],
            {"now_ms": 2 * ROLL_MS, "min_compaction_lag_ms": ROLL_MS},
            (0, 1),
        ),
        ([roll(0, compacted_below=1, next_horizon_ms=50)], {"now_ms": 49}, None),
        ([roll(0, compacted_below=1, next_horizon_ms=50)], {"now_ms": 50}, (0, 0)),
        ([CLEAN, roll(10, 12, compacted_below=11)], {}, (0, 12)),
        ([roll(0), roll(1, epochs={7: 1}), roll(2)], {}, (0, 0)),
    ],
)
def test_a_round_of_compaction_is_due_as_in_kafka(segments, options, covered):
    round_ = plan(segments, compact=True, **options).compaction
    assert (spans([round_])[0] if round_ else None) == covered


def test_a_round_waits_for_replaced_and_abandoned_segments_but_not_for_new_copies():
    replaced, abandoned = roll(0, state=DELETING), roll(0, 1, state=STARTED, merges=1)
    backlog = plan([replaced, abandoned, roll(0, 1), roll(2, state=STARTED)], compact=True)
    assert (backlog.undeleted, backlog.abandoned) == ([replaced, abandoned], [abandoned])
