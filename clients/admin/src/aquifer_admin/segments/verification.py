"""Reads segments back from the store and checks every checksum."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from aquifer_core.errors import CorruptDataError, PreconditionError, RemoteResourceNotFoundError
from aquifer_core.segment import RemoteLogSegmentMetadata, VerifyFinding
from aquifer_rpc.convert import segment_metadata_to_pb
from aquifer_rpc.convert.storage import verify_progress_from_pb

from aquifer_admin.segments.each_segment import Outcomes, each_segment, reading_timeout_s
from aquifer_admin.services.connection import Session


@dataclass(frozen=True, slots=True, kw_only=True)
class Verified:
    """A segment, and its defects."""

    segment: RemoteLogSegmentMetadata
    verified_bytes: int
    findings: list[VerifyFinding]


async def verify_segments(
    session: Session,
    segments: Sequence[RemoteLogSegmentMetadata],
    on_progress: Callable[[int, int], None],
    *,
    shallow: bool = False,
) -> Outcomes[Verified]:
    """Verifies segments sequentially. One that the store lacks or cannot read has a finding.

    Args:
        on_progress: gets the verified bytes and the expected total. The total changes, because a
            segment's stored size is known only once it is read.
        shallow: only checks that the objects exist.
    """
    done, total = 0, sum(segment.segment_size_bytes for segment in segments)
    on_progress(done, total)

    async def verify(metadata: RemoteLogSegmentMetadata) -> Verified:
        nonlocal done, total
        call = session.storage.verify_segment.within(reading_timeout_s(session, metadata))
        findings: list[VerifyFinding] = []
        verified_bytes, expected_bytes = 0, metadata.segment_size_bytes
        try:
            if shallow:
                await session.storage.manifest(metadata)
            else:
                async with call.open(metadata=segment_metadata_to_pb(metadata)) as answers:
                    async for answer in answers:
                        # An answer has running totals for this segment, so the totals for all
                        # segments change by the difference from the previous answer.
                        done += answer.verified_bytes - verified_bytes
                        total += answer.total_bytes - expected_bytes
                        verified_bytes, expected_bytes = answer.verified_bytes, answer.total_bytes
                        on_progress(done, total)
                        findings += verify_progress_from_pb(answer).findings
        except (RemoteResourceNotFoundError, PreconditionError, CorruptDataError) as error:
            # Missing, corrupt, or encrypted with a lost key.
            findings.append(
                VerifyFinding(part="manifest", chunk=None, position=None, message=error.message)
            )
        return Verified(segment=metadata, verified_bytes=verified_bytes, findings=findings)

    return await each_segment(
        session, segments, verify, is_bad=lambda result: bool(result.findings)
    )
