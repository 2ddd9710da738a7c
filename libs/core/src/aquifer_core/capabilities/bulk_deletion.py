"""A step in the deletion of many segments, for `RemoteLogMetadataManager.record_deletions`."""

from dataclasses import dataclass

from aquifer_core.errors import InvalidRequestError
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletionStep:
    """The start or the end of the deletion of some segments.

    Attributes:
        reason: It is recorded in each segment's history.
        broker_id: The broker id to record; None if each segment keeps its own.
        kafka_leader_epoch: The leader epoch in which Apache Kafka disabled the partition's tiering;
            None if the step is not fenced.
        leader_epoch: The epoch of the leader whose retention deletes the segments, which fences
            older leaders. If it is set, a start is recorded again, as another attempt, for segments
            whose deletion has already started.
    """

    state: RemoteLogSegmentState
    reason: str
    event_timestamp_ms: int
    broker_id: int | None = None
    kafka_leader_epoch: int | None = None
    leader_epoch: int | None = None

    def __post_init__(self) -> None:
        if self.state not in (
            RemoteLogSegmentState.DELETE_SEGMENT_STARTED,
            RemoteLogSegmentState.DELETE_SEGMENT_FINISHED,
        ):
            raise InvalidRequestError(
                f"{self.state.name} is no step of a deletion; update each segment instead"
            )

    def update_of(self, segment: RemoteLogSegmentMetadata) -> RemoteLogSegmentMetadataUpdate:
        """Returns the update that takes this step for one segment."""
        return RemoteLogSegmentMetadataUpdate(
            segment_id=segment.segment_id,
            event_timestamp_ms=self.event_timestamp_ms,
            state=self.state,
            broker_id=segment.broker_id if self.broker_id is None else self.broker_id,
            custom_metadata=segment.custom_metadata,
            reason=self.reason,
        )
