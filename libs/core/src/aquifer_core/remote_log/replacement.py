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

    The first pass goes from the highest generation down, and keeps each segment that overlaps no
    output kept so far. The second pass examines the other segments. Such a segment is outdated if
    the kept segments have all of its offsets. Otherwise it is kept too, so that no offset is lost.

    An output is safe to keep even if metadata never committed it. When an output got its
    generation, its offsets were exactly those of its inputs. And once a newer generation existed,
    no older output could be committed.
    """
    # `kept` has the offsets of all kept segments, and `kept_outputs` those of the outputs only.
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
        else:  # The output that replaced its other offsets has expired, or is lost.
            kept.add(candidate)
    return outdated


def has_outlived(
    segment: RemoteLogSegmentMetadata,
    later: RemoteLogSegmentMetadata,
    outputs: Iterable[RemoteLogSegmentMetadata],
) -> bool:
    """Whether a log that has both `segment` and `later` could bring deleted data back (rule R9).

    For example, `segment` has a value, and `later` had the tombstone for its key. Compaction first
    replaced `segment` with an output without the value, and then erased the tombstone from `later`.
    If the old `segment` is used again, the value returns. The same holds for an aborted batch and
    its abort marker.

    `later` must come from its manifest, because only the manifest has `erased_after`. `outputs` are
    the outputs that may have replaced `segment`.
    """
    # The generation before the round that erased a tombstone or marker; 0 if none was erased.
    erased_after = later.rewrite.erased_after if later.rewrite else 0
    if not erased_after or later.end_offset <= segment.end_offset:
        return False
    # Compaction erases a tombstone or marker only after it has compacted everything before it. So a
    # segment that was never fully compacted predates the erasure.
    if segment.rewrite is None or segment.rewrite.compacted_below <= segment.end_offset:
        return True
    # A compacted segment is stale too if a newer output overlapped it before the erasure.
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
            while True:
                # Only the last range that starts at or before `stop` can touch the new range next.
                last = bisect_right(ranges, stop, key=_START) - 1
                if last < 0 or ranges[last].stop < start:
                    break
                joined = ranges.pop(last)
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
