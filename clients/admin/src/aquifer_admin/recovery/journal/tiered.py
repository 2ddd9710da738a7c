"""Finds, for a rebuild, where a partition's tiered segments end and its journal takes over.

The log of a coordinated partition is a tiered part, which is in segments, followed by the journal's
entries, which point to batches in WAL files.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from aquifer.common.v1 import segment_pb2
from aquifer_client.rebuild.plan import Action, PlannedSegment
from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.producers.state import ProducerState

from aquifer_admin.services.peer import Storage

Segment = segment_pb2.RemoteLogSegmentMetadata


@dataclass(slots=True)
class TieredPart:
    """The part of a log that is in segments, and that the journal continues.

    Attributes:
        start_offset: The log start offset.
        kept_offset: The first of the deleted records that were not tiered yet, and that the journal
            keeps for the trash.
        last: The last segment. It may end below the start, and then only supplies the producer
            state.
        gaps: Offsets that are neither deleted, nor in a segment or the journal.
        awaited: The segments that the part includes although their data has not arrived.
        resumed_at: The leader epoch and offset of the journal's first entry, if a gap precedes that
            entry and belongs to this part.
    """

    start_offset: int
    last: Segment | None = None
    gaps: list[range] = field(default_factory=list)
    awaited: list[Segment] = field(default_factory=list)
    kept_offset: int | None = None
    resumed_at: LeaderEpochEntry | None = None

    @property
    def end_offset(self) -> int:
        """The offset after the last segment; 0 if there is none."""
        return self.last.end_offset + 1 if self.last else 0

    @property
    def released_offset(self) -> int:
        """The first offset that needs the journal."""
        if self.resumed_at:
            return self.resumed_at.start_offset
        return max(
            self.start_offset if self.kept_offset is None else self.kept_offset, self.end_offset
        )

    @property
    def released_epoch(self) -> int:
        """The leader epoch of the record before `released_offset`; -1 if that record is deleted.

        If the part ends with a gap, the epoch of the journal's first entry is used instead.
        """
        if self.resumed_at:
            return self.resumed_at.epoch
        if self.last is None or self.end_offset <= self.start_offset:
            return -1
        starts = self.last.segment_leader_epochs  # Leader epoch -> its first offset.
        return max(epoch for epoch in starts if starts[epoch] < self.end_offset)


def find_tiered_part(
    segments: Iterable[Segment], start_offset: int, has_journal: Callable[[range], bool]
) -> TieredPart:
    """Returns the tiered part that a log's segments form.

    Segments are uploaded concurrently, so one can be stored without its predecessor. If the journal
    can serve everything from such a gap to the end of the last segment, the part ends at the gap.
    Otherwise the gap is recorded in the part.

    Args:
        start_offset: Earlier records are known to be deleted.
        has_journal: Whether the journal can serve all these offsets.
    """
    part = TieredPart(start_offset)
    ordered = sorted(_without_abandoned(list(segments)), key=lambda segment: segment.start_offset)
    end_offset = max((segment.end_offset + 1 for segment in ordered), default=0)
    for segment in ordered:
        if segment.start_offset > (reached := part.released_offset):
            if has_journal(range(reached, end_offset)):
                break
            part.gaps.append(range(reached, segment.start_offset))
        if segment.end_offset >= part.end_offset:
            part.last = segment
    return part


def with_awaited(
    segments: Sequence[Segment],
    lacking: Sequence[PlannedSegment],
    start_offset: int,
    has_journal: Callable[[range], bool],
    has_any: Callable[[range], bool],
) -> TieredPart:
    """Returns the tiered part of a log, with offsets reserved for segments whose data is missing.

    Such a segment is called awaited. Its records can be read as soon as its data arrives. A segment
    that metadata already lists as finished is always awaited. A segment whose data may still arrive
    (`Action.AWAIT`) is awaited if it lies within the part, or if it continues the part and the
    journal has nothing at its offsets. No segment below the log start is awaited.

    Args:
        segments: The readable segments.
        lacking: The segments that cannot be read.
        start_offset: Earlier records are known to be deleted.
        has_journal: Whether the journal can serve all these offsets.
        has_any: Whether the journal can serve any of these offsets.
    """
    part = find_tiered_part(segments, start_offset, has_journal)
    awaited, reached = [], part.released_offset
    for planned in sorted(lacking, key=lambda planned: planned.offsets.start):
        offsets = planned.offsets
        continues_part = offsets.start <= reached and not has_any(offsets)
        fits = planned.action is Action.AWAIT and (offsets.stop <= reached or continues_part)
        if offsets.stop > start_offset and (fits or planned.is_finished):
            awaited.append(planned)
            reached = max(reached, offsets.stop)
    if not awaited:
        return part
    # The part must reach the last awaited segment, so the journal may not take over at any gap.
    part = find_tiered_part(
        [*segments, *(planned.metadata for planned in awaited)], start_offset, lambda _: False
    )
    part.awaited = [planned.metadata for planned in awaited]
    readable_offsets = (range(segment.start_offset, segment.end_offset + 1) for segment in segments)
    part.gaps = without([range(start_offset, part.released_offset)], readable_offsets)
    return part


def _without_abandoned(segments: Sequence[Segment]) -> list[Segment]:
    """Drops segments that a leader copied before a conversion and that a later leader gave up.

    Such a segment has an older leader epoch than the newest segment, but ends at or after it. It
    must not displace the journal's records.
    """
    newest_epoch, newest_end_offset = max(map(_last_epoch_and_offset, segments), default=(0, 0))
    return [
        segment
        for segment in segments
        if _last_epoch_and_offset(segment)[0] == newest_epoch
        or segment.end_offset < newest_end_offset
    ]


def _last_epoch_and_offset(segment: Segment) -> tuple[int, int]:
    return max(segment.segment_leader_epochs, default=-1), segment.end_offset


async def read_producers(storage: Storage, part: TieredPart) -> ProducerState:
    """Returns the producer state where the journal takes over, from the last segment's snapshot.

    The state is empty if no segment reaches that far.

    Raises:
        RemoteResourceNotFoundError: The segment or its snapshot does not exist.
        CorruptDataError: The segment or its snapshot is corrupt.
    """
    if (segment := part.last) is None or part.end_offset < part.released_offset:
        return ProducerState()
    pieces = await storage.fetch_index(
        metadata=segment, index_type=segment_pb2.INDEX_TYPE_PRODUCER_SNAPSHOT
    )
    snapshot = b"".join(piece.data for piece in pieces)
    return ProducerState.from_snapshot(segment.end_offset + 1, snapshot)
