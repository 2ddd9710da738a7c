"""Works out how far each rebuilt partition can be read."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from aquifer_client.rebuild.plan import PlannedSegment, find_gaps
from aquifer_core.cluster_metadata.gaps import without

from aquifer_admin.recovery.journal.rebuild import RebuiltJournal, RebuiltLog
from aquifer_admin.recovery.rebuild_plan import PartitionKey, PlannedSegments

Settled = Mapping[tuple[str, int], Sequence[range]]
"""By topic id and partition, the offsets that are known to be deleted or were given up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reach:
    """What the store has of a partition. A broker's disk may have more.

    Attributes:
        readable_until_offset: The last offset before the first gap; None if nothing precedes that.
        readable_until_ms: The largest timestamp up to there.
        newest_ms: The largest timestamp of all, also beyond the gaps.
        gaps: The gaps that are not accepted.
    """

    topic: str
    topic_id: str
    partition: int
    readable_until_offset: int | None
    readable_until_ms: int | None
    newest_ms: int | None
    gaps: Sequence[range]


def find_reach(
    planned: PlannedSegments, journal: RebuiltJournal | None, settled: Settled
) -> list[Reach]:
    """Returns the readable extent of every partition that has segments or a log in the journal."""
    journaled = journal.partitions if journal else ()
    logs = {(log.topic, log.topic_id, log.partition): log for log in journaled}
    return [
        _reach(key, planned.get(key, ()), logs.get(key), settled.get(key[1:], ()))
        for key in sorted(planned.keys() | logs.keys())
    ]


def _reach(
    key: PartitionKey,
    segments: Sequence[PlannedSegment],
    log: RebuiltLog | None,
    settled: Sequence[range],
) -> Reach:
    """Returns how far one partition can be read without a gap.

    A coordinated partition has a rebuilt `log`, which supplies its offsets and gaps. For any other
    partition they come from `segments`. `settled` offsets were deleted or given up, and are no
    gaps.
    """
    topic, topic_id, partition = key
    if log is None:
        gaps: Sequence[range] = without(find_gaps(segments), settled)
        all_offsets = range(
            segments[0].offsets.start, max(segment.offsets.stop for segment in segments)
        )
    else:
        gaps, all_offsets = log.gaps, range(log.start_offset, log.next_offset)
    readable_end = gaps[0].start if gaps else all_offsets.stop
    has_records = bool(without([range(all_offsets.start, readable_end)], settled))
    readable = [segment.metadata for segment in segments if segment.is_readable]
    times_before_gap = [
        segment.max_timestamp_ms for segment in readable if segment.end_offset < readable_end
    ]
    all_times = [segment.max_timestamp_ms for segment in readable]
    if log is not None:
        times_before_gap.append(log.unbroken_ms)
        all_times.append(log.newest_ms)
    return Reach(
        topic=topic,
        topic_id=topic_id,
        partition=partition,
        readable_until_offset=readable_end - 1 if has_records else None,
        readable_until_ms=_latest(times_before_gap) if has_records else None,
        newest_ms=_latest(all_times),
        gaps=gaps,
    )


def _latest(times_ms: Sequence[int]) -> int | None:
    return max((time_ms for time_ms in times_ms if time_ms >= 0), default=None)
