"""Segment state history of the in-memory RemoteLogMetadataManager."""

from collections.abc import Callable

from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId
from aquifer_core.ports import Clock, SegmentEvent
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

__all__ = ["SegmentHistory"]


class SegmentHistory:
    """Segment events in order, including those of deleted segments."""

    def __init__(self, clock: Clock, trace_id: Callable[[], str]) -> None:
        """`trace_id` returns the trace id of the call in progress, or an empty string."""
        self._clock = clock
        self._trace_id = trace_id
        self._events: list[SegmentEvent] = []

    def add(
        self,
        after: RemoteLogSegmentMetadata,
        before: RemoteLogSegmentState | None,
        leader_epoch: int | None,
        reason: str,
    ) -> None:
        """Records a state change; `before` is None for a new segment."""
        self._events.append(
            SegmentEvent(
                sequence=len(self._events) + 1,
                segment_id=after.segment_id,
                from_state=before,
                to_state=after.state,
                broker_id=after.broker_id,
                leader_epoch=leader_epoch,
                reason=reason,
                trace_id=self._trace_id(),
                timestamp_ms=self._clock.now_ms(),
            )
        )

    def of(self, segment_id: RemoteLogSegmentId) -> list[SegmentEvent]:
        """Events of a segment, oldest first."""
        return [event for event in self._events if event.segment_id == segment_id]

    def last_state(self, segment: KafkaUuid) -> RemoteLogSegmentState | None:
        """The last state of an id in any partition; None if unknown."""
        return next(
            (event.to_state for event in reversed(self._events) if event.segment_id.id == segment),
            None,
        )

    def last_state_in(self, segment_id: RemoteLogSegmentId) -> RemoteLogSegmentState | None:
        """The last state of an id in its own partition."""
        return self.last_state(segment_id.id) if self.of(segment_id) else None
