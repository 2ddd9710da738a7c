"""Loads segments into the caches of the storage service."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc.convert import segment_metadata_to_pb

from aquifer_admin.output.progress import Progress, unobserved
from aquifer_admin.segments.each_segment import Outcomes, each_segment, reading_timeout_s
from aquifer_admin.services.connection import Session


@dataclass(frozen=True, slots=True, kw_only=True)
class Warmed:
    """A segment, and how much of it was cached."""

    segment: RemoteLogSegmentMetadata
    warmed_bytes: int


async def warm_segments(
    session: Session,
    segments: Sequence[RemoteLogSegmentMetadata],
    start_position: int,
    end_position: int | None,
    progress: Progress = unobserved,
) -> Outcomes[Warmed]:
    """Loads the same range of byte positions of each segment into the storage service's caches.

    The segments are loaded one at a time, and a failure does not stop the rest.
    """
    advance = progress("warming", None)

    async def warm(metadata: RemoteLogSegmentMetadata) -> Warmed:
        call = session.storage.warm_segment.within(reading_timeout_s(session, metadata))
        warmed_bytes = 0
        message = segment_metadata_to_pb(metadata)
        async with call.open(
            metadata=message, start_position=start_position, end_position=end_position
        ) as answers:
            async for answer in answers:
                advance(answer.warmed_bytes - warmed_bytes)
                warmed_bytes = answer.warmed_bytes
        return Warmed(segment=metadata, warmed_bytes=warmed_bytes)

    return await each_segment(session, segments, warm)
