"""A partition's finished segments as the units that can be replaced."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property

from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.remote_log.lineage import last_offset_in
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.segment import RemoteLogSegmentMetadata, SegmentRewrite
from aquifer_core.state import RemoteLogSegmentState


@dataclass(frozen=True)
class Stretch:
    """One segment, or copies that overlap, which can only be replaced together.

    Attributes:
        stop: The offset after it.
        is_in_lineage: Every record of it belongs to the leader's log.
    """

    segments: Sequence[RemoteLogSegmentMetadata]
    start: int
    stop: int
    is_in_lineage: bool

    @cached_property
    def size_bytes(self) -> int:
        """Of all its segments."""
        return sum(each.segment_size_bytes for each in self.segments)

    @cached_property
    def newest_ms(self) -> int:
        """The timestamp by which it expires."""
        return max(each.age_mark_ms for each in self.segments)

    @cached_property
    def rewrite(self) -> SegmentRewrite:
        """What holds for all of it. Overlapping copies count as neither compacted nor free of deleted records."""
        known = [
            each.rewrite or SegmentRewrite(oldest_timestamp_ms=each.age_mark_ms)
            for each in self.segments
        ]
        if len(known) == 1:
            return known[0]
        return SegmentRewrite(
            merges=max(each.merges for each in known),
            oldest_timestamp_ms=min(each.oldest_timestamp_ms for each in known),
        )

    @property
    def is_dirty(self) -> bool:
        """Whether it has records whose keys compaction has not seen."""
        return self.rewrite.compacted_below < self.stop

    def pieces(self) -> list[tuple[range, RemoteLogSegmentMetadata]]:
        """Its offsets in order, each with the segment to read them from: the one of the latest generation."""
        pieces: list[tuple[range, RemoteLogSegmentMetadata]] = []
        for each in sorted(self.segments, key=lambda each: -each.generation):
            whole = range(each.start_offset, each.end_offset + 1)
            pieces += [(rest, each) for rest in without([whole], [taken for taken, _ in pieces])]
        return sorted(pieces, key=lambda piece: piece[0].start)


def find_stretches(
    listed: Iterable[RemoteLogSegmentMetadata], log: LogDescription
) -> list[Stretch]:
    """Those that are released and have records at or above the log start. `listed` is ordered by start offset."""
    found: list[Stretch] = []
    for each in listed:
        if each.state is not RemoteLogSegmentState.COPY_SEGMENT_FINISHED:
            continue
        is_deleted = each.end_offset < log.log_start_offset
        is_valid = is_deleted or last_offset_in(each, log.leader_epochs) == each.end_offset
        stretch = Stretch([each], each.start_offset, each.end_offset + 1, is_valid)
        if found and found[-1].stop > stretch.start:
            last = found.pop()
            stop = max(last.stop, stretch.stop)
            stretch = Stretch(
                [*last.segments, each], last.start, stop, last.is_in_lineage and is_valid
            )
        found.append(stretch)
    return [each for each in found if log.log_start_offset < each.stop <= log.released_offset]


def size_of(stretches: Iterable[Stretch]) -> int:
    """Their bytes."""
    return sum(each.size_bytes for each in stretches)
