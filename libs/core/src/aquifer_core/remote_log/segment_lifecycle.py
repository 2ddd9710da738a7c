"""State transition and leader epoch checks shared by all RemoteLogMetadataManagers."""

from typing import Final

from aquifer_core.errors import (
    ErrorReason,
    InvalidRequestError,
    InvalidStateTransitionError,
    PreconditionError,
    RemoteResourceNotFoundError,
    StaleLeaderEpochError,
)
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.remote_log.retention_values import RetentionReason
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import (
    RemoteLogSegmentState,
    RemotePartitionDeleteState,
    is_valid_partition_delete_transition,
    is_valid_segment_transition,
)

COPY_FAILED: Final = "copy failed"
"""Reason given when an unfinished copy is deleted."""

_NEVER_FINISHED: Final = frozenset({COPY_FAILED, RetentionReason.COPY_ABANDONED.value})
PARTITION_DELETED: Final = "PARTITION_DELETED"
"""The reason with which a manager deletes the segments of a marked partition."""


def check_new_segment(metadata: RemoteLogSegmentMetadata) -> None:
    """Checks the initial state of a new segment.

    Raises:
        InvalidRequestError: its state is not COPY_SEGMENT_STARTED (INVALID_SEGMENT).
    """
    if metadata.state is not RemoteLogSegmentState.COPY_SEGMENT_STARTED:
        raise InvalidRequestError(
            f"segment {metadata.segment_id.id} is added in state {metadata.state.name},"
            " it must be COPY_SEGMENT_STARTED",
            reason=ErrorReason.INVALID_SEGMENT,
        )


def check_same_segment(known: RemoteLogSegmentMetadata, added: RemoteLogSegmentMetadata) -> None:
    """Accepts an identical retry; rejects any other reuse of a segment id.

    Raises:
        InvalidRequestError: the known segment has other content (INVALID_SEGMENT).
        InvalidStateTransitionError: the known segment is in a later state.
    """
    check_transition(added.segment_id, known.state, added.state)
    if known != added:
        raise InvalidRequestError(
            f"segment {added.segment_id.id} already exists with different content; a new copy needs a new id",
            reason=ErrorReason.INVALID_SEGMENT,
        )


def check_update_target(update: RemoteLogSegmentMetadataUpdate) -> None:
    """Rejects an update to the initial state.

    Raises:
        InvalidRequestError: the target is COPY_SEGMENT_STARTED (INVALID_SEGMENT).
    """
    if update.state is RemoteLogSegmentState.COPY_SEGMENT_STARTED:
        raise InvalidRequestError(
            f"segment {update.segment_id.id} cannot be updated to COPY_SEGMENT_STARTED; add it instead",
            reason=ErrorReason.INVALID_SEGMENT,
        )


def check_transition(
    segment_id: RemoteLogSegmentId, source: RemoteLogSegmentState, target: RemoteLogSegmentState
) -> None:
    """Rejects an invalid state transition.

    Raises:
        InvalidStateTransitionError: metadata keys `from`, `to`, `segmentId`.
    """
    if not is_valid_segment_transition(source, target):
        raise InvalidStateTransitionError(
            f"segment {segment_id.id} cannot move from {source.name} to {target.name}",
            metadata={"from": source.name, "to": target.name, "segmentId": str(segment_id.id)},
        )


def is_roll_back(reason: str) -> bool:
    """Whether a deletion for this reason is meant only for a copy that never finished."""
    return reason in _NEVER_FINISHED


def check_update(update: RemoteLogSegmentMetadataUpdate, source: RemoteLogSegmentState) -> None:
    """Rejects an invalid transition from `source`, or the rollback of a copy that has since finished.

    A rollback is a deletion whose reason says that the copy failed or was abandoned. A caller that
    rolls back another process's copy may act on stale state, so the current state is checked here.

    Raises:
        InvalidStateTransitionError: metadata keys `from`, `to`, `segmentId`.
    """
    check_transition(update.segment_id, source, update.state)
    if (
        source is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        and update.state is RemoteLogSegmentState.DELETE_SEGMENT_STARTED
        and is_roll_back(update.reason)
    ):
        raise InvalidStateTransitionError(
            f"segment {update.segment_id.id} has been finished, so it cannot be deleted for {update.reason!r}",
            metadata={
                "from": source.name,
                "to": update.state.name,
                "segmentId": str(update.segment_id.id),
            },
        )


def refuse_late_deletion(
    update: RemoteLogSegmentMetadataUpdate, before: RemoteLogSegmentState
) -> None:
    """Keeps a delayed run of a finished partition deletion from deleting a new copy.

    Call this only for a partition that is not being deleted. An update that starts a segment's
    deletion with the reason `PARTITION_DELETED` must then come from such a delayed run. `before` is
    the segment's current state.

    Raises:
        PreconditionError: the update starts such a deletion (INVALID_PARTITION_TRANSITION).
    """
    deleting = RemoteLogSegmentState.DELETE_SEGMENT_STARTED
    starts_deletion = update.state == deleting and before is not deleting
    if starts_deletion and update.reason == PARTITION_DELETED:
        raise PreconditionError(
            f"{update.segment_id.topic_id_partition} is no longer being deleted; its segments are kept",
            reason=ErrorReason.INVALID_PARTITION_TRANSITION,
            metadata={"from": RemotePartitionDeleteState.DELETE_PARTITION_FINISHED.name, "to": ""},
        )


def check_update_of_unknown(
    update: RemoteLogSegmentMetadataUpdate, last_state: RemoteLogSegmentState | None
) -> None:
    """Rejects any update of a missing segment, except a repeated DELETE_SEGMENT_FINISHED.

    Args:
        last_state: the segment's last state in history; None if unknown.

    Raises:
        RemoteResourceNotFoundError: it was never seen (SEGMENT_NOT_FOUND).
        InvalidStateTransitionError: the segment is deleted.
    """
    if last_state is None:
        raise RemoteResourceNotFoundError(
            f"segment {update.segment_id} is unknown",
            metadata={"segmentId": str(update.segment_id.id)},
        )
    check_transition(update.segment_id, last_state, update.state)


def check_leader_epoch(
    topic_id_partition: TopicIdPartition, given: int | None, current: int | None
) -> None:
    """Rejects a stale leader epoch.

    Args:
        given: leader epoch of the write, None when it is not for a leader.
        current: highest leader epoch seen, None for none.

    Raises:
        StaleLeaderEpochError: metadata keys `given`, `current`.
    """
    if given is not None and current is not None and given < current:
        raise StaleLeaderEpochError(
            f"leader epoch {given} of {topic_id_partition} is stale; the current epoch is {current}",
            metadata={"given": str(given), "current": str(current)},
        )


def check_partition_accepts_segments(
    topic_id_partition: TopicIdPartition, delete_state: RemotePartitionDeleteState | None
) -> None:
    """Refuses new segments of a partition whose remote data is being deleted.

    Raises:
        PreconditionError: the partition is being deleted (INVALID_PARTITION_TRANSITION).
    """
    if delete_state is not None:
        raise PreconditionError(
            f"remote data of {topic_id_partition} is being deleted ({delete_state.name}):"
            " no segment can be added",
            reason=ErrorReason.INVALID_PARTITION_TRANSITION,
            metadata={"from": delete_state.name, "to": "COPY_SEGMENT_STARTED"},
        )


def check_partition_delete_transition(
    topic_id_partition: TopicIdPartition,
    source: RemotePartitionDeleteState | None,
    target: RemotePartitionDeleteState,
) -> None:
    """Rejects an invalid transition of a partition's deletion.

    Raises:
        InvalidStateTransitionError: metadata keys `from` (empty for none) and `to`.
    """
    if not is_valid_partition_delete_transition(source, target):
        before = "" if source is None else source.name
        raise InvalidStateTransitionError(
            f"deletion of {topic_id_partition} cannot move from {before or 'nothing'} to {target.name}",
            reason=ErrorReason.INVALID_PARTITION_TRANSITION,
            metadata={"from": before, "to": target.name},
        )


def partition_gone(topic_id_partition: TopicIdPartition) -> RemoteResourceNotFoundError:
    """The error for a lookup in a partition whose deletion has finished."""
    return RemoteResourceNotFoundError(
        f"remote data of {topic_id_partition} has been deleted",
        reason=ErrorReason.PARTITION_NOT_FOUND,
        metadata={"topicIdPartition": str(topic_id_partition)},
    )
