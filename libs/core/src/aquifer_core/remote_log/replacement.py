"""The rules by which one remote segment takes the place of several; see docs/internals/rewriting.md."""

from bisect import bisect_right, insort
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Final

from aquifer_core.errors import ConcurrentUpdateError, ErrorReason, InvalidRequestError
from aquifer_core.ids import KafkaUuid
from aquifer_core.remote_log.lineage import lineage_entries, valid_until
from aquifer_core.segment import RemoteLogSegmentMetadata

REPLACED: Final = "replaced"
"""The reason in the history of a segment that another has replaced."""

REPLACED_BROKER_ID: Final = -2
"""The `broker_id` of a replaced segment until the first attempt to delete it."""
MAX_REWRITTEN_BYTES: Final = 64 << 20
"""No segments are joined beyond this size."""
FAN_IN: Final = 8
"""Segments that were merged equally often are merged again when this many are adjacent."""

_START: Final = attrgetter("start")


def check_inputs(
    output: RemoteLogSegmentMetadata,
    input_ids: Collection[KafkaUuid],
    overlapping: Sequence[RemoteLogSegmentMetadata],
) -> None:
    """Checks that an output may replace these inputs, given all finished segments that share an offset with it.

    Raises:
        ConcurrentUpdateError: The inputs are not exactly those segments.
        InvalidRequestError: The output does not have exactly their offsets and leader epochs (INVALID_SEGMENT).
    """
    name = f"segment {output.segment_id.id}"
    if {segment.segment_id.id for segment in overlapping} != set(input_ids):
        raise ConcurrentUpdateError(
            f"{name} cannot replace offsets {output.start_offset}-{output.end_offset},"
            " because their segments have changed; list them again"
        )
    lineage, reached = lineage_entries(output.segment_leader_epochs), output.start_offset
    for segment in sorted(overlapping, key=attrgetter("start_offset")):
        if not output.start_offset <= segment.start_offset <= reached:
            raise _invalid(f"{name} does not start with its inputs, or they have a gap")
        if valid_until(segment, lineage, segment.start_offset) != segment.end_offset:
            raise _invalid(f"{name} has other leader epochs than its input {segment.segment_id.id}")
        if segment.is_compacted and not output.is_compacted:
            raise _invalid(f"{name} is not marked as compacted, but its input is")
        reached = max(reached, segment.end_offset + 1)
    if reached != output.end_offset + 1:
        raise _invalid(f"{name} ends at offset {output.end_offset}, its inputs at {reached - 1}")


def outdated_segments(segments: Iterable[RemoteLogSegmentMetadata]) -> set[KafkaUuid]:
    """Returns the ids of the stored segments that later generations have replaced.

    The remaining segments hold all their offsets.

    It does not matter which outputs were committed. Each had the bounds of the current segments
    when it got its generation, and could be committed only while that was the newest. So the newest
    wins, and whatever it touches is dropped whole.
    """
    kept, rewritten, losers = _Offsets(), _Offsets(), []
    for segment in sorted(
        segments, key=lambda segment: (-segment.generation, segment.segment_id.id.raw)
    ):
        if rewritten.overlap(segment):
            losers.append(segment)
            continue
        kept.add(segment)
        if segment.generation:
            rewritten.add(segment)
    outdated = set()
    for loser in losers:
        if kept.contain(loser):
            outdated.add(loser.segment_id.id)
        else:  # what replaced the rest of it has expired, or is lost
            kept.add(loser)
    return outdated


def has_outlived(
    segment: RemoteLogSegmentMetadata,
    later: RemoteLogSegmentMetadata,
    outputs: Iterable[RemoteLogSegmentMetadata],
) -> bool:
    """Whether a segment may have a value whose tombstone, or aborted data whose marker, `later` has lost.

    Those go only after everything before them was compacted. So this applies if the segment was not, or if one of the
    `outputs` from before that round was to replace it. `later` must come from its manifest.
    """
    erased_after = later.rewrite.erased_after if later.rewrite else 0
    if not erased_after or later.end_offset <= segment.end_offset:
        return False
    if segment.rewrite is None or segment.rewrite.compacted_below <= segment.end_offset:
        return True
    return any(
        segment.generation < output.generation <= erased_after
        and output.start_offset <= segment.end_offset
        and segment.start_offset <= output.end_offset
        for output in outputs
    )


class _Offsets:
    """The offsets of segments, as disjoint ranges for each leader epoch."""

    def __init__(self) -> None:
        self._ranges: defaultdict[int, list[range]] = defaultdict(list)

    def add(self, segment: RemoteLogSegmentMetadata) -> None:
        for epoch, offsets in _epoch_ranges(segment):
            ranges, start, stop = self._ranges[epoch], offsets.start, offsets.stop
            while (at := bisect_right(ranges, stop, key=_START)) and ranges[at - 1].stop >= start:
                joined = ranges.pop(at - 1)
                start, stop = min(start, joined.start), max(stop, joined.stop)
            insort(ranges, range(start, stop), key=_START)

    def overlap(self, segment: RemoteLogSegmentMetadata) -> bool:
        return any(
            self._last_from(epoch, offsets[-1]).stop > offsets.start
            for epoch, offsets in _epoch_ranges(segment)
        )

    def contain(self, segment: RemoteLogSegmentMetadata) -> bool:
        return all(
            self._last_from(epoch, offsets.start).stop >= offsets.stop
            for epoch, offsets in _epoch_ranges(segment)
        )

    def _last_from(self, epoch: int, offset: int) -> range:
        """The last range that starts at or below an offset."""
        ranges = self._ranges[epoch]
        return ranges[at - 1] if (at := bisect_right(ranges, offset, key=_START)) else range(0)


def _epoch_ranges(segment: RemoteLogSegmentMetadata) -> Iterator[tuple[int, range]]:
    for epoch, (first, last) in segment.epoch_ranges().items():
        yield epoch, range(first, last + 1)


def _invalid(message: str) -> InvalidRequestError:
    return InvalidRequestError(message, reason=ErrorReason.INVALID_SEGMENT)
