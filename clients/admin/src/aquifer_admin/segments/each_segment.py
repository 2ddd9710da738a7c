"""Applies an operation to each segment, collecting failures and concurrent deletions."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, Generic, TypeVar

from aquifer.common.v1 import segment_pb2
from aquifer_core.errors import AquiferError, CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.remote_log.origins import ANOTHER_PLUGIN, IMPORTED_UNCHECKED

from aquifer_admin.segments.lookup import find_manifest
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
        of_another_plugin: ids of segments that Aquifer's store never had.
        errors: the ids of segments that could not be processed, with the cause.
        ok: there is no error, and no result reports a problem.
    """

    results: list[T]
    deleted: list[str]
    errors: list[tuple[str, AquiferError]]
    ok: bool
    of_another_plugin: list[str] = field(default_factory=list)


async def each_segment(
    session: Session,
    segments: Sequence[segment_pb2.RemoteLogSegmentMetadata],
    work: Callable[[segment_pb2.RemoteLogSegmentMetadata], Awaitable[T]],
    is_bad: Callable[[T], bool] = lambda _: False,
) -> Outcomes[T]:
    """Runs `work` on each segment. A segment deleted concurrently, or of another plugin, is not a failure.

    Args:
        session: used to check whether a bad or missing segment has been deleted.
        segments: as they were listed.
        work: processes one segment.
        is_bad: whether a result reports a problem.

    Raises:
        AquiferError: every segment failed; the first error.
    """
    deleted: list[str] = []
    foreign: list[str] = []

    async def is_excused(metadata: segment_pb2.RemoteLogSegmentMetadata) -> bool:
        if await _is_deleted(session, metadata):
            deleted.append(metadata.segment_id.id)
        elif await is_of_another_plugin(session, metadata):
            foreign.append(metadata.segment_id.id)
        else:
            return False
        return True

    async def done(metadata: segment_pb2.RemoteLogSegmentMetadata) -> T | None:
        try:
            result = await work(metadata)
        except RemoteResourceNotFoundError:
            if await is_excused(metadata):
                return None
            raise
        return None if is_bad(result) and await is_excused(metadata) else result

    processed, failed = await in_turn(segments, done)
    results = [outcome for outcome in processed if outcome is not None]
    return Outcomes(
        results=results,
        deleted=deleted,
        of_another_plugin=foreign,
        errors=[(metadata.segment_id.id, error) for metadata, error in failed],
        ok=not failed and not any(map(is_bad, results)),
    )


def reading_timeout_s(session: Session, metadata: segment_pb2.RemoteLogSegmentMetadata) -> float:
    """The session's deadline, plus the time to read the segment from a slow store."""
    return session.options.timeout_s + metadata.segment_size_bytes / _SLOWEST_BYTES_PER_SECOND


async def is_of_another_plugin(
    session: Session, metadata: segment_pb2.RemoteLogSegmentMetadata
) -> bool:
    """Whether another storage plugin of Apache Kafka wrote a finished segment."""
    events = (await session.metadata.get_segment_history(segment_id=metadata.segment_id)).events
    reason = events[-1].reason if events else ""
    if reason not in (ANOTHER_PLUGIN, IMPORTED_UNCHECKED):
        return False
    # Broker nodes have no other plugin.
    if (
        await session.metadata.describe_owner(
            topic_id=metadata.segment_id.topic_id_partition.topic_id
        )
    ).has_topic:
        return False
    try:
        return await find_manifest(session, metadata) is None
    except CorruptDataError:
        return False


async def _is_deleted(session: Session, metadata: segment_pb2.RemoteLogSegmentMetadata) -> bool:
    events = (await session.metadata.get_segment_history(segment_id=metadata.segment_id)).events
    return bool(events) and events[-1].to_state in _DELETED
