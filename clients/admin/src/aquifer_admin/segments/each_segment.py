"""Applies an operation to each segment, collecting failures and concurrent deletions."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from aquifer_core.errors import AquiferError, CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.remote_log.origins import ANOTHER_PLUGIN, IMPORTED_UNCHECKED
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_admin.segments.lookup import find_manifest
from aquifer_admin.services.connection import Session
from aquifer_admin.services.in_turn import in_turn

_SLOWEST_BYTES_PER_SECOND: Final = 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcomes[T]:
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


async def each_segment[T](
    session: Session,
    segments: Sequence[RemoteLogSegmentMetadata],
    work: Callable[[RemoteLogSegmentMetadata], Awaitable[T]],
    is_bad: Callable[[T], bool] = lambda _: False,
) -> Outcomes[T]:
    """Runs `work` on each segment in turn, and collects the results and errors.

    A missing or bad segment is no failure if it has been deleted meanwhile, or if another storage
    plugin wrote it. It is then listed separately.

    Args:
        session: Used to check why a segment is bad or missing.
        is_bad: Whether a result reports a problem.

    Raises:
        AquiferError: Every segment failed. This is the first error.
    """
    deleted: list[str] = []
    of_another_plugin: list[str] = []

    async def is_excused(metadata: RemoteLogSegmentMetadata) -> bool:
        """Whether a segment is deleted or another plugin's. If so, adds it to the matching list."""
        events = await session.metadata.segment_history(metadata.segment_id)
        if events and events[-1].to_state >= RemoteLogSegmentState.DELETE_SEGMENT_STARTED:
            deleted.append(str(metadata.segment_id.id))
        elif await is_of_another_plugin(session, metadata):
            of_another_plugin.append(str(metadata.segment_id.id))
        else:
            return False
        return True

    async def process(metadata: RemoteLogSegmentMetadata) -> T | None:
        """Returns the result of `work`, or None for a missing or bad segment that is no failure."""
        try:
            result = await work(metadata)
        except RemoteResourceNotFoundError:
            if await is_excused(metadata):
                return None
            raise
        return None if is_bad(result) and await is_excused(metadata) else result

    processed, failed = await in_turn(segments, process)
    results = [outcome for outcome in processed if outcome is not None]
    return Outcomes(
        results=results,
        deleted=deleted,
        of_another_plugin=of_another_plugin,
        errors=[(str(metadata.segment_id.id), error) for metadata, error in failed],
        ok=not failed and not any(map(is_bad, results)),
    )


def reading_timeout_s(session: Session, metadata: RemoteLogSegmentMetadata) -> float:
    """The session's deadline, plus the time to read the segment from a slow store."""
    return session.options.timeout_s + metadata.segment_size_bytes / _SLOWEST_BYTES_PER_SECOND


async def is_of_another_plugin(session: Session, metadata: RemoteLogSegmentMetadata) -> bool:
    """Whether another storage plugin of Apache Kafka wrote a finished segment.

    The segment's last history event must say that another plugin copied it, or that it was imported
    without a check. Aquifer's store must also have no manifest of the segment. A corrupt manifest
    shows that the segment is Aquifer's.
    """
    events = await session.metadata.segment_history(metadata.segment_id)
    reason = events[-1].reason if events else ""
    if reason not in (ANOTHER_PLUGIN, IMPORTED_UNCHECKED):
        return False
    # `has_topic` means that the topic belongs to broker nodes, which have no other plugin.
    topic_id = str(metadata.topic_id_partition.topic_id)
    if (await session.metadata.describe_owner(topic_id=topic_id)).has_topic:
        return False
    try:
        return await find_manifest(session, metadata) is None
    except CorruptDataError:
        return False
