"""Decides whether a stored segment that metadata does not list (an *extra* one) is safe to delete."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

from aquifer_core.errors import ErrorReason, RemoteResourceNotFoundError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.scrub.coverage import Coverage


class ExtraReason(StrEnum):
    """Why a stored segment is extra; the first three are proof enough to remove it."""

    DELETED_IN_METADATA = "DELETED_IN_METADATA"
    """The segment's history ends with DELETE_SEGMENT_FINISHED."""
    PARTITION_DELETED = "PARTITION_DELETED"
    """The deletion of its partition has finished."""
    NOT_IN_METADATA = "NOT_IN_METADATA"
    """Metadata never knew it, and every record of it is in another segment, waits locally to be
    copied, or is below the log start.
    """
    MAY_BE_THE_ONLY_COPY = "MAY_BE_THE_ONLY_COPY"
    """Metadata never knew it, and it has records that may exist nowhere else."""
    PARTITION_UNKNOWN = "PARTITION_UNKNOWN"
    """Metadata knows nothing of the partition, neither segments nor a deletion: it may be the wrong database."""

    @property
    def proven(self) -> bool:
        """Whether the segment may be removed."""
        return self in (self.DELETED_IN_METADATA, self.PARTITION_DELETED, self.NOT_IN_METADATA)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionKnowledge:
    """A partition's state in metadata.

    Attributes:
        deleted: its deletion has finished.
        known: metadata has any record of it.
        earliest_offset: recorded log start; None: none.
    """

    deleted: bool
    known: bool
    earliest_offset: int | None = None


async def partition_knowledge(
    metadata: RemoteLogMetadataManager, tip: TopicIdPartition, epochs: Iterable[int]
) -> PartitionKnowledge:
    """Loads what metadata knows of a partition besides its segments.

    `epochs` are the leader epochs that may have had copies.

    Raises:
        RemoteStorageUnavailableError: metadata did not respond; nothing is concluded.
    """
    sorted_epochs = sorted(set(epochs)) or [0]
    try:
        # Only the error matters: a lookup fails once the partition's deletion has finished.
        await metadata.remote_log_segment_metadata(tip, sorted_epochs[0], 0)
    except RemoteResourceNotFoundError as error:
        if error.reason is not ErrorReason.PARTITION_NOT_FOUND:
            raise
        return PartitionKnowledge(deleted=True, known=True)
    earliest = await metadata.earliest_log_offset(tip)
    known = earliest is not None
    for epoch in sorted_epochs:
        if known:
            break
        known = await metadata.highest_offset_for_epoch(tip, epoch) is not None
    return PartitionKnowledge(deleted=False, known=known, earliest_offset=earliest)


async def classify_extra(
    metadata: RemoteLogMetadataManager,
    segment: RemoteLogSegmentMetadata,
    coverage: Coverage,
    log: LogDescription | None,
    *,
    any_listed: bool,
) -> ExtraReason | None:
    """Returns why a stored segment is extra, which also tells whether it may be removed.

    Returns None if the segment is not extra: metadata has it, and its deletion has not finished.

    Args:
        segment: the metadata in its manifest.
        coverage: its coverage by segments that are both in metadata and in the store.
        log: the leader's log, if available.
        any_listed: metadata has segments of the partition whose objects exist.

    Raises:
        RemoteStorageUnavailableError: metadata did not respond; nothing is concluded.
    """
    if history := await metadata.segment_history(segment.segment_id):
        is_deleted = history[-1].to_state is RemoteLogSegmentState.DELETE_SEGMENT_FINISHED
        return ExtraReason.DELETED_IN_METADATA if is_deleted else None
    tip = segment.topic_id_partition
    knowledge = await partition_knowledge(metadata, tip, segment.segment_leader_epochs)
    if knowledge.deleted:
        return ExtraReason.PARTITION_DELETED
    if not any_listed and not knowledge.known:
        return ExtraReason.PARTITION_UNKNOWN
    # Metadata never had the segment, so it may be removed only if its records exist elsewhere.
    leader_log_start = 0 if log is None else log.log_start_offset
    log_start = max(knowledge.earliest_offset or 0, leader_log_start)
    uncovered_ranges = coverage.left(log, log_start)
    if uncovered_ranges:
        return ExtraReason.MAY_BE_THE_ONLY_COPY
    return ExtraReason.NOT_IN_METADATA
