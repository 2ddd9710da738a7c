"""Groups a partition's finished segments into *stretches*, the units that a rewrite replaces."""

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
    """One segment, or several with overlapping offsets, which can only be replaced together.

    Attributes:
        stop: The offset after the last one.
        is_in_lineage: Whether every record belongs to the leader's log.
    """

    segments: Sequence[RemoteLogSegmentMetadata]
    start: int
    stop: int
    is_in_lineage: bool

    @cached_property
    def size_bytes(self) -> int:
        return sum(segment.segment_size_bytes for segment in self.segments)

    @cached_property
    def newest_ms(self) -> int:
        """The timestamp by which the stretch expires."""
        return max(segment.age_mark_ms for segment in self.segments)

    @cached_property
    def rewrite(self) -> SegmentRewrite:
        """The rewrite history of the whole stretch.

        A segment that was never rewritten gets an empty history. A stretch of several segments
        keeps only their highest merge count and oldest timestamp. It thus counts as uncompacted,
        and as still holding its deleted records.
        """
        histories = [
            segment.rewrite or SegmentRewrite(oldest_timestamp_ms=segment.age_mark_ms)
            for segment in self.segments
        ]
        if len(histories) == 1:
            return histories[0]
        return SegmentRewrite(
            merges=max(rewrite.merges for rewrite in histories),
            oldest_timestamp_ms=min(rewrite.oldest_timestamp_ms for rewrite in histories),
        )

    @property
    def is_dirty(self) -> bool:
        """Whether the stretch has records whose keys compaction has not seen."""
        return self.rewrite.compacted_below < self.stop

    def pieces(self) -> list[tuple[range, RemoteLogSegmentMetadata]]:
        """Splits the offsets into ascending ranges, each with the segment from which to read it.

        Where segments overlap, the one of the latest generation (the latest rewrite) is read.
        """
        pieces: list[tuple[range, RemoteLogSegmentMetadata]] = []
        for segment in sorted(self.segments, key=lambda segment: -segment.generation):
            whole = range(segment.start_offset, segment.end_offset + 1)
            # The segment supplies the offsets that no segment before it in this order has taken.
            pieces += [(rest, segment) for rest in without([whole], [taken for taken, _ in pieces])]
        return sorted(pieces, key=lambda piece: piece[0].start)


def find_stretches(
    listed: Iterable[RemoteLogSegmentMetadata], log: LogDescription
) -> list[Stretch]:
    """Groups the finished segments into stretches, and returns those that may be rewritten.

    `listed` must be ordered by start offset. A stretch may be rewritten if it has records at or
    above the log start, and lies wholly below the log's released offset.
    """
    stretches: list[Stretch] = []
    for segment in listed:
        if segment.state is not RemoteLogSegmentState.COPY_SEGMENT_FINISHED:
            continue
        is_deleted = segment.end_offset < log.log_start_offset
        # A segment below the log start has no records that could conflict with the leader's log.
        is_in_lineage = (
            is_deleted or last_offset_in(segment, log.leader_epochs) == segment.end_offset
        )
        stretch = Stretch([segment], segment.start_offset, segment.end_offset + 1, is_in_lineage)
        overlaps_previous = stretches and stretches[-1].stop > stretch.start
        if overlaps_previous:
            last = stretches.pop()
            stop = max(last.stop, stretch.stop)
            stretch = Stretch(
                [*last.segments, segment], last.start, stop, last.is_in_lineage and is_in_lineage
            )
        stretches.append(stretch)
    return [
        stretch
        for stretch in stretches
        if log.log_start_offset < stretch.stop <= log.released_offset
    ]


def size_of(stretches: Iterable[Stretch]) -> int:
    """Returns the total bytes of the stretches."""
    return sum(stretch.size_bytes for stretch in stretches)
