"""Finishes the segment deletions that Apache Kafka started and gave up.

On topic deletion Kafka moves every segment to DELETE_SEGMENT_STARTED, tries once and never retries. That state cannot be undone, so it
proves that a segment is unwanted.
"""

from collections.abc import Awaitable, Callable
from typing import Final

from aquifer_core.errors import AquiferError
from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState

from aquifer_storage.domain.maintenance.metadata_view import MetadataView

_KEEP_ENTRY_MS: Final = 7 * 24 * 3600 * 1000
"""A segment without objects of ours may be another plugin's, and Kafka needs its entry to retry there."""


class StalledDeletions:
    """Finishes stalled deletions. Every step is idempotent, so brokers and other replicas may do the same concurrently."""

    def __init__(
        self,
        metadata: MetadataView,
        delete: Callable[[RemoteLogSegmentMetadata], Awaitable[bool]],
        clock: Clock,
        *,
        min_age_s: float,
    ) -> None:
        """`delete` deletes a segment's objects and returns whether there were any of ours."""
        self._metadata = metadata
        self._delete = delete
        self._clock = clock
        self._min_age_ms = int(min_age_s * 1000)
        self._was_ours: dict[RemoteLogSegmentId, bool] = {}

    async def finish(self) -> None:
        """Finish all stalled deletions. A failure is raised after the other segments were tried."""
        listed = set()
        failure: AquiferError | None = None
        async for segment in self._metadata.stalled_deletions(self._min_age_ms):
            listed.add(segment.segment_id)
            try:
                await self._finish(segment)
            except AquiferError as error:
                failure = error
        self._was_ours = {key: value for key, value in self._was_ours.items() if key in listed}
        if failure is not None:
            raise failure

    async def _finish(self, segment: RemoteLogSegmentMetadata) -> None:
        segment_id, now_ms = segment.segment_id, self._clock.now_ms()
        if segment_id not in self._was_ours:
            self._was_ours[segment_id] = await self._delete(segment)
        if self._was_ours[segment_id] or now_ms - segment.event_timestamp_ms > _KEEP_ENTRY_MS:
            await self._metadata.update(
                RemoteLogSegmentMetadataUpdate(
                    segment_id=segment_id,
                    event_timestamp_ms=now_ms,
                    state=RemoteLogSegmentState.DELETE_SEGMENT_FINISHED,
                    broker_id=segment.broker_id,
                    custom_metadata=segment.custom_metadata,
                    reason="stalled deletion",
                )
            )
