"""Finds where a partition's tiered segments end and its journal takes over."""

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
    """The segments that a log continues.

    Attributes:
        start_offset: The log start offset.
        kept_offset: The first of the deleted records that were not tiered yet, and that the journal
            keeps for the trash.
        last: The last segment. It may end below the start, and then serves only for its producers.
        gaps: Offsets that are neither deleted, nor in a segment or the journal.
        awaited: The segments that it includes although their data has not arrived.
        resumed_at: The leader epoch and offset of the journal's first entry, if a gap precedes that
            and belongs to this part.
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
        """Leader epoch of the record before it; -1 if that is deleted."""
        if self.resumed_at:
            return self.resumed_at.epoch
        if self.last is None or self.end_offset <= self.start_offset:
            return -1
        starts = self.last.segment_leader_epochs
        return max(epoch for epoch in starts if starts[epoch] < self.end_offset)


def find_tiered_part(
    segments: Iterable[Segment], start_offset: int, has_journal: Callable[[range], bool]
) -> TieredPart:
    """Finds the segments that the log continues.

    Segments are uploaded concurrently, so one can be stored without its predecessor. If possible,
    the journal then takes over before it.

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
    """Like `find_tiered_part`, but keeps the place of a segment without data if the journal has
    nothing to put there.

    Its records can then be read as soon as it arrives. `has_any` tells whether the journal can
    serve any of these offsets.
    """
    part = find_tiered_part(segments, start_offset, has_journal)
    awaited, reached = [], part.released_offset
    for planned in sorted(lacking, key=lambda planned: planned.offsets.start):
        offsets = planned.offsets
        is_next = offsets.start <= reached and not has_any(offsets)
        fits = planned.action is Action.AWAIT and (offsets.stop <= reached or is_next)
        if offsets.stop > start_offset and (fits or planned.is_finished):
            awaited.append(planned)
            reached = max(reached, offsets.stop)
    if not awaited:
        return part
    part = find_tiered_part(
        [*segments, *(planned.metadata for planned in awaited)], start_offset, lambda _: False
    )
    part.awaited = [planned.metadata for planned in awaited]
    held = (range(segment.start_offset, segment.end_offset + 1) for segment in segments)
    part.gaps = without([range(start_offset, part.released_offset)], held)
    return part


def _without_abandoned(segments: Sequence[Segment]) -> list[Segment]:
    """Drops segments that a leader copied before a conversion and a later leader gave up.

    They must not displace the journal's records.
    """
    epoch, end_offset = max(map(_last_epoch_and_offset, segments), default=(0, 0))
    return [
        segment
        for segment in segments
        if _last_epoch_and_offset(segment)[0] == epoch or segment.end_offset < end_offset
    ]


def _last_epoch_and_offset(segment: Segment) -> tuple[int, int]:
    return max(segment.segment_leader_epochs, default=-1), segment.end_offset


async def read_producers(storage: Storage, part: TieredPart) -> ProducerState:
    """The producers where the journal takes over; none if no segment reaches that far.

    Raises:
        RemoteResourceNotFoundError: The segment or its snapshot does not exist.
        CorruptDataError: It is corrupt.
    """
    if (segment := part.last) is None or part.end_offset < part.released_offset:
        return ProducerState()
    pieces = await storage.fetch_index(
        metadata=segment, index_type=segment_pb2.INDEX_TYPE_PRODUCER_SNAPSHOT
    )
    snapshot = b"".join(piece.data for piece in pieces)
    return ProducerState.from_snapshot(segment.end_offset + 1, snapshot)
