"""Wraps the data keys of segments with the active key of the storage service."""

from collections.abc import Sequence
from dataclasses import dataclass

from aquifer_core.errors import CorruptDataError, PreconditionError, RemoteResourceNotFoundError
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc.convert import segment_metadata_to_pb

from aquifer_admin.output.progress import Progress, unobserved
from aquifer_admin.segments.each_segment import Outcomes, each_segment
from aquifer_admin.services.connection import Session


@dataclass(frozen=True, slots=True, kw_only=True)
class Rewrapped:
    """A segment's keys, or the `error` that kept its manifest from being read."""

    segment: RemoteLogSegmentMetadata
    previous_key_id: str | None = None
    key_id: str | None = None
    is_rewrapped: bool = False
    error: str | None = None


async def rewrap_segments(
    session: Session, segments: Sequence[RemoteLogSegmentMetadata], progress: Progress = unobserved
) -> Outcomes[Rewrapped]:
    """Re-encrypts each segment's data key with the active key; a failure does not stop the rest."""
    advance = progress("rewrapping", len(segments))

    async def rewrap(metadata: RemoteLogSegmentMetadata) -> Rewrapped:
        try:
            answer = await session.storage.rewrap_segment(metadata=segment_metadata_to_pb(metadata))
        except (RemoteResourceNotFoundError, PreconditionError, CorruptDataError) as error:
            return Rewrapped(segment=metadata, error=error.message)
        finally:
            advance(1)
        return Rewrapped(
            segment=metadata,
            previous_key_id=answer.previous_key_id or None,
            key_id=answer.key_id or None,
            is_rewrapped=answer.is_rewrapped,
        )

    return await each_segment(session, segments, rewrap, is_bad=lambda result: bool(result.error))
