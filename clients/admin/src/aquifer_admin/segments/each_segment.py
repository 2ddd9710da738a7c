"""Applies an operation to each segment, collecting failures and concurrent deletions."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from aquifer.common.v1 import segment_pb2
from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError

from aquifer_admin.services.connection import Session
from aquifer_admin.services.in_turn import in_turn

T = TypeVar("T")

_SLOWEST_BYTES_PER_SECOND: Final = 1024 * 1024
_DELETED: Final = (
    segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_STARTED,
    segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_FINISHED,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcomes(Generic[T]):
    """Results per segment.

    Attributes:
        results: of the processed segments, including those with findings.
        deleted: ids of segments deleted since they were listed.
        errors: the ids of segments that could not be processed, with the cause.
        ok: there is no error, and no result reports a problem.
    """

    results: list[T]
    deleted: list[str]
    errors: list[tuple[str, AquiferError]]
    ok: bool


async def each_segment(
    session: Session,
    segments: Sequence[segment_pb2.RemoteLogSegmentMetadata],
    work: Callable[[segment_pb2.RemoteLogSegmentMetadata], Awaitable[T]],
    is_bad: Callable[[T], bool] = lambda _: False,
) -> Outcomes[T]:
    """Runs `work` on each segment. A segment deleted concurrently is not a failure.

    Args:
        session: used to check whether a bad or missing segment has been deleted.
        segments: as they were listed.
        work: processes one segment.
        is_bad: whether a result reports a problem.

    Raises:
        AquiferError: every segment failed; the first error.
    """
    deleted: list[str] = []

    async def done(metadata: segment_pb2.RemoteLogSegmentMetadata) -> T | None:
        try:
            result = await work(metadata)
        except RemoteResourceNotFoundError:
            if not await _is_deleted(session, metadata):
                raise
        else:
            if not is_bad(result) or not await _is_deleted(session, metadata):
                return result
        deleted.append(metadata.segment_id.id)
        return None

    processed, failed = await in_turn(segments, done)
    results = [each for each in processed if each is not None]
    return Outcomes(
        results=results,
        deleted=deleted,
        errors=[(metadata.segment_id.id, error) for metadata, error in failed],
        ok=not failed and not any(map(is_bad, results)),
    )


def reading_timeout_s(session: Session, metadata: segment_pb2.RemoteLogSegmentMetadata) -> float:
    """The session's deadline, plus the time to read the segment from a slow store."""
    return session.options.timeout_s + metadata.segment_size_bytes / _SLOWEST_BYTES_PER_SECOND


async def _is_deleted(session: Session, metadata: segment_pb2.RemoteLogSegmentMetadata) -> bool:
    events = (await session.metadata.get_segment_history(segment_id=metadata.segment_id)).events
    return bool(events) and events[-1].to_state in _DELETED
