"""Loads segments into the caches of the storage service."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer.common.v1 import segment_pb2

from aquifer_admin.output.progress import Progress, unobserved
from aquifer_admin.segments.each_segment import Outcomes, each_segment, reading_timeout_s
from aquifer_admin.services.connection import Session


@dataclass(frozen=True, slots=True, kw_only=True)
class Warmed:
    """A segment, and how much of it was cached."""

    segment: segment_pb2.RemoteLogSegmentMetadata
    warmed_bytes: int


async def warm_segments(
    session: Session,
    segments: Sequence[segment_pb2.RemoteLogSegmentMetadata],
    start_position: int,
    end_position: int | None,
    progress: Progress = unobserved,
) -> Outcomes[Warmed]:
    """Loads a range of positions of each segment, sequentially; a failure does not stop the rest."""
    advance = progress("warming", None)

    async def warm(metadata: segment_pb2.RemoteLogSegmentMetadata) -> Warmed:
        call = session.storage.warm_segment.within(reading_timeout_s(session, metadata))
        warmed_bytes = 0
        async with call.open(
            metadata=metadata, start_position=start_position, end_position=end_position
        ) as answers:
            async for answer in answers:
                advance(answer.warmed_bytes - warmed_bytes)
                warmed_bytes = answer.warmed_bytes
        return Warmed(segment=metadata, warmed_bytes=warmed_bytes)

    return await each_segment(session, segments, warm)
