"""Caches fetch plans, so a sequential reader needs one manager call for many reads.

A *plan* is the manager's answer to which remote segment a read should use. A reusable plan also
names the following segments, and together they form a *run*.
"""

import time
from bisect import bisect_right
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from aquifer_core.capabilities.segment_run import MAX_RUN_SEGMENTS, bytes_left
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_core.segment import IsolationLevel, RemoteLogSegmentMetadata
from cachetools import LRUCache

from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch

_TTL_S: Final = 5.0
_MAX_PARTITIONS: Final = 2000
_RUNS_PER_PARTITION: Final = 4
_REACH_READS: Final = 4
_MIN_REACH_BYTES: Final = 8 << 20
_MAX_REACH_BYTES: Final = 32 << 20


class _Span(NamedTuple):
    """A segment, and its first and last offset in the leader epoch of the request."""

    first_offset: int
    last_offset: int
    segment: RemoteLogSegmentMetadata


@dataclass(frozen=True, slots=True, kw_only=True)
class _Run:
    """A cached plan for consecutive segments.

    Attributes:
        asked: The request for which the manager made the plan.
        is_truncated: The run ends because of a limit on its size, so more segments may follow.
        until_s: When it expires.
    """

    asked: RemoteFetch
    plan: FetchPlan
    spans: tuple[_Span, ...]
    is_truncated: bool
    until_s: float

    def serves(self, request: RemoteFetch) -> bool:
        """Returns whether the plan is valid for a request, apart from the request's offset.

        A plan made for READ_COMMITTED serves both isolation levels.
        """
        asked = self.asked
        return (
            asked.leader_epoch == request.leader_epoch
            and asked.local_log_start_offset == request.local_log_start_offset
            and asked.isolation in (request.isolation, IsolationLevel.READ_COMMITTED)
            and asked.lineage == request.lineage
        )

    def plan_of(self, request: RemoteFetch) -> FetchPlan | None:
        """Returns the plan for a request's offset, or None if the manager should be asked instead."""
        offset, spans = request.fetch_offset, self.spans
        index = bisect_right(spans, offset, key=lambda span: span.first_offset) - 1
        if index < 0 or offset > spans[index].last_offset:
            return None
        segment, is_last = spans[index].segment, index + 1 == len(spans)
        if is_last and self.is_truncated and bytes_left(segment, offset) < 2 * request.max_bytes:
            # The run is nearly used up. A new plan names the next segment, so it can be prefetched.
            return None
        return replace(
            self.plan,
            segment=segment,
            fetch_offset=offset,
            max_bytes=request.max_bytes,
            next_segment=None if is_last else spans[index + 1].segment,
        )


class PlannedRuns:
    """Reusable plans of the last few seconds.

    A reusable plan lists consecutive segments without aborted transactions. It is valid for reads
    with the same lineage and local log start as the original request. The local log start matters
    because the manager has checked only the abort markers below it. `TieredRemoteLog` looks for the
    later markers in the local log, which has them all as long as its start has not moved.

    If a planned segment has been deleted, the reader drops the partition's plans and retries.
    """

    def __init__(
        self, *, ttl_s: float = _TTL_S, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._ttl_s = ttl_s
        self._now_s = now_s
        self._runs: LRUCache[TopicIdPartition, list[_Run]] = LRUCache(_MAX_PARTITIONS)

    @staticmethod
    def reach_bytes(request: RemoteFetch) -> int:
        """How many bytes a plan should cover; readers with larger reads tend to read further."""
        return max(_MIN_REACH_BYTES, min(_REACH_READS * request.max_bytes, _MAX_REACH_BYTES))

    def plan(self, request: RemoteFetch) -> FetchPlan | None:
        """The plan of a read, if a cached run covers it."""
        now_s = self._now_s()
        for run in self._runs.get(request.topic_id_partition, ()):
            if now_s < run.until_s and run.serves(request):
                plan = run.plan_of(request)
                if plan is not None:
                    return plan
        return None

    def begin(self) -> float:
        """Expiry time of a new plan; call it before asking the manager."""
        return self._now_s() + self._ttl_s

    def keep(self, request: RemoteFetch, plan: FetchPlan, until_s: float) -> None:
        """Caches a plan until `until_s`, if it is reusable.

        It replaces the partition's expired runs, and any run with the same start. Only the newest
        few runs of a partition are kept.
        """
        if not plan.reusable or plan.segment is None:
            return
        spans = tuple(_spans(request.leader_epoch, plan.segment, *plan.following))
        if not spans:
            return
        covered_bytes = bytes_left(plan.segment, plan.fetch_offset)
        covered_bytes += sum(segment.segment_size_bytes for segment in plan.following)
        # If the run reaches a limit that the manager was given, more segments may follow it.
        is_truncated = covered_bytes >= self.reach_bytes(request) or len(spans) >= MAX_RUN_SEGMENTS
        run = _Run(
            asked=request,
            plan=replace(plan, following=()),
            spans=spans,
            is_truncated=is_truncated,
            until_s=until_s,
        )
        tip = request.topic_id_partition
        now_s = self._now_s()
        others = [
            other
            for other in self._runs.pop(tip, ())
            if now_s < other.until_s and other.spans[0].first_offset != spans[0].first_offset
        ]
        self._runs[tip] = [run, *others][:_RUNS_PER_PARTITION]

    def forget(self, topic_id_partition: TopicIdPartition) -> None:
        """Drops cached plans after one named a missing segment."""
        self._runs.pop(topic_id_partition, None)


def _spans(leader_epoch: int, *segments: RemoteLogSegmentMetadata) -> Iterator[_Span]:
    for segment in segments:
        bounds = segment.epoch_ranges().get(leader_epoch)
        if bounds is None:
            return
        yield _Span(*bounds, segment)
