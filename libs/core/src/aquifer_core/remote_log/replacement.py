"""The rules by which one remote segment takes the place of several; see docs/internals/rewriting.md.

A rewrite merges or compacts *input* segments into one *output*. Metadata gives the output a
*generation*, which is higher than that of each input. A segment that a broker copied has generation
0.
"""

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
    """Checks that an output may replace the inputs with these ids.

    `overlapping` holds all finished segments that share an offset with the output.

    Raises:
        ConcurrentUpdateError: The inputs are not exactly the overlapping segments.
        InvalidRequestError: The output does not have exactly the inputs' offsets and leader epochs
            (INVALID_SEGMENT).
    """
    name = f"segment {output.segment_id.id}"
    if {segment.segment_id.id for segment in overlapping} != set(input_ids):
        raise ConcurrentUpdateError(
            f"{name} cannot replace offsets {output.start_offset}-{output.end_offset},"
            " because their segments have changed; list them again"
        )
    lineage, next_offset = lineage_entries(output.segment_leader_epochs), output.start_offset
    for segment in sorted(overlapping, key=attrgetter("start_offset")):
        if not output.start_offset <= segment.start_offset <= next_offset:
            raise _invalid(f"{name} does not start with its inputs, or they have a gap")
        if valid_until(segment, lineage, segment.start_offset) != segment.end_offset:
            raise _invalid(f"{name} has other leader epochs than its input {segment.segment_id.id}")
        if segment.is_compacted and not output.is_compacted:
            raise _invalid(f"{name} is not marked as compacted, but its input is")
        next_offset = max(next_offset, segment.end_offset + 1)
    if next_offset != output.end_offset + 1:
        raise _invalid(
            f"{name} ends at offset {output.end_offset}, its inputs at {next_offset - 1}"
        )


def outdated_segments(segments: Iterable[RemoteLogSegmentMetadata]) -> set[KafkaUuid]:
    """Returns the ids of the stored segments that later generations have replaced.

    Segments are chosen by descending generation. One that overlaps a chosen output is outdated as a
    whole, unless some of its offsets are in no chosen segment. So the remaining segments hold all
    offsets.

    It does not matter which outputs were committed. Each output had the bounds of the current
    segments when it got its generation, and could be committed only while that generation was the
    newest.
    """
    kept, kept_outputs, overlapped = _Offsets(), _Offsets(), []
    for segment in sorted(
        segments, key=lambda segment: (-segment.generation, segment.segment_id.id.raw)
    ):
        if kept_outputs.overlap(segment):
            overlapped.append(segment)
            continue
        kept.add(segment)
        if segment.generation:
            kept_outputs.add(segment)
    outdated = set()
    for candidate in overlapped:
        if kept.contain(candidate):
            outdated.add(candidate.segment_id.id)
        else:  # what replaced the rest of it has expired, or is lost
            kept.add(candidate)
    return outdated


def has_outlived(
    segment: RemoteLogSegmentMetadata,
    later: RemoteLogSegmentMetadata,
    outputs: Iterable[RemoteLogSegmentMetadata],
) -> bool:
    """Whether `segment` may hold data whose deletion compaction has already erased from `later`.

    Such data is a value whose tombstone, or an aborted batch whose marker, was in `later`. A log
    with both segments would bring it back (rule R9).

    Tombstones and markers are removed only after everything before them was compacted. So the risk
    exists if `segment` was never fully compacted, or if one of the `outputs` from before the
    erasing round was to replace it. `later` must come from its manifest, which alone has
    `erased_after`: the generation before that round, or 0 if nothing was erased.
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
        """Adds a segment's offsets, merging them with the ranges that they overlap or adjoin."""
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
