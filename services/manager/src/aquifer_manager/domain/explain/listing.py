"""Summarizes a segment listing for explanations in one streaming pass."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from aquifer_core.errors import ErrorReason, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.leader_epoch import (
    build_filtered_leader_epoch_map,
    is_segment_within_leader_epochs,
)
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.partitions.state import PartitionWork

_MAX_CHOSEN: Final = 1000
_MAX_UNFINISHED: Final = 20
_FINISHED: Final = RemoteLogSegmentState.COPY_SEGMENT_FINISHED

Choice = Callable[[RemoteLogSegmentMetadata], bool]
"""Predicate that selects the segments to explain, which are visited by start offset."""


@dataclass(slots=True, kw_only=True)
class Listing:
    """The segments found, ordered by start offset.

    Attributes:
        chosen: the selected segments, at most 1,000.
        copying: start offset of the first copy in progress here; None: there is none.
        staying: the first finished segment in the lineage that has not expired by time; None if
            none or unknown.
    """

    chosen: list[RemoteLogSegmentMetadata] = field(default_factory=list)
    copying: int | None = None
    staying: RemoteLogSegmentMetadata | None = None


class MostOverdue:
    """The first unfinished segments, and the first finished one."""

    def __init__(self) -> None:
        self._unfinished = self._finished = 0

    def __call__(self, segment: RemoteLogSegmentMetadata) -> bool:
        if segment.state is _FINISHED:
            self._finished += 1
            return self._finished == 1
        self._unfinished += 1
        return self._unfinished <= _MAX_UNFINISHED


@dataclass(frozen=True, slots=True)
class Holding:
    """Segments that hold an offset."""

    offset: int

    def __call__(self, segment: RemoteLogSegmentMetadata) -> bool:
        return segment.start_offset <= self.offset <= segment.end_offset


@dataclass(frozen=True, slots=True)
class OneSegment:
    """A segment by its id."""

    segment_id: KafkaUuid

    def __call__(self, segment: RemoteLogSegmentMetadata) -> bool:
        return segment.segment_id.id == self.segment_id


async def read_listing(
    metadata: RemoteLogMetadataManager,
    tip: TopicIdPartition,
    choice: Choice,
    *,
    work: PartitionWork | None = None,
    log: LogDescription | None = None,
    kept_from_ms: int | None = None,
    to_offset: int | None = None,
) -> Listing:
    """Lists a partition's segments once, and keeps those that `choice` selects.

    The same pass finds the first copy in progress (`copying`), and the first segment that time
    retention keeps (`staying`). A deleted partition has no segments.

    Args:
        work: The manager's state of the partition, which is needed for `copying`.
        log: The leader's log, which is needed for `staying`.
        kept_from_ms: Segments newer than this have not expired; None if retention is unlimited or
            unknown.
        to_offset: Segments that start above it are ignored; None for no limit.

    Raises:
        AquiferError: Metadata did not respond.
    """
    result = Listing()
    lineage = None if log is None else build_filtered_leader_epoch_map(log.lineage())
    try:
        async with closing(metadata.list_remote_log_segments(tip)) as listing:
            async for segment in listing:
                if to_offset is not None and segment.start_offset > to_offset:
                    break
                if len(result.chosen) < _MAX_CHOSEN and choice(segment):
                    result.chosen.append(segment)
                if result.copying is None and work and segment.segment_id.id in work.in_progress:
                    result.copying = segment.start_offset
                # `staying` is the first finished segment that has not expired by time, and that
                # belongs to the leader's lineage.
                if (
                    result.staying is None
                    and kept_from_ms is not None
                    and log is not None
                    and lineage is not None
                    and segment.state is _FINISHED
                    and segment.age_mark_ms > kept_from_ms
                    and _is_within(segment, log, lineage)
                ):
                    result.staying = segment
    except RemoteResourceNotFoundError as error:
        if error.reason is not ErrorReason.PARTITION_NOT_FOUND:
            raise
    return result


def is_in_lineage(log: LogDescription, segment: RemoteLogSegmentMetadata) -> bool:
    """Whether a segment is in the leader's epoch lineage."""
    return _is_within(segment, log, build_filtered_leader_epoch_map(log.lineage()))


def _is_within(
    segment: RemoteLogSegmentMetadata, log: LogDescription, lineage: dict[int, int]
) -> bool:
    return is_segment_within_leader_epochs(
        segment_leader_epochs=segment.segment_leader_epochs,
        end_offset=segment.end_offset,
        log_end_offset=log.log_end_offset,
        lineage=lineage,
    )
