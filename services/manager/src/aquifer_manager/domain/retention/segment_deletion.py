"""Deletes one remote segment: metadata first, then the objects, then metadata again (Kafka's RemoteLogManager)."""

from collections.abc import Awaitable, Callable, Sequence

import structlog
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.errors import (
    AquiferError,
    InvalidStateTransitionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock, RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.remote_log.segment_lifecycle import COPY_FAILED
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.ports import Telemetry, segment_log_fields
from aquifer_manager.domain.retention.deletion_failures import DeletionFailures

logger = structlog.get_logger(__name__)


class SegmentDeletion:
    """Deletes segments. Idempotent at every step, so a deletion that failed is simply tried again."""

    def __init__(
        self,
        storage: RemoteStorageManager,
        metadata: RemoteLogMetadataManager,
        failures: DeletionFailures,
        *,
        clock: Clock,
        telemetry: Telemetry,
        require_store: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._storage = storage
        self._metadata = metadata
        self._failures = failures
        self._clock = clock
        self._telemetry = telemetry
        self._require_store = require_store

    async def delete(
        self,
        segment: RemoteLogSegmentMetadata,
        *,
        reason: str,
        broker_id: int,
        leader_epoch: int | None,
    ) -> None:
        """Records the start of the deletion, deletes the objects, and records its end.

        Args:
            segment: a segment in any state but DELETE_SEGMENT_FINISHED.
            reason: recorded in the segment's history.
            leader_epoch: fences a replaced leader; None if no leader requested the deletion.

        Raises:
            AquiferError: a step failed; earlier steps are not undone.
        """
        await self.mark(segment, reason=reason, broker_id=broker_id, leader_epoch=leader_epoch)
        await self.delete_objects(segment)
        await self.finish(segment, reason=reason, broker_id=broker_id, leader_epoch=leader_epoch)

    async def roll_back(self, segment: RemoteLogSegmentMetadata) -> None:
        """Deletes an upload unless it was committed. Expiration deletes it once more, in case it is still in flight."""
        try:
            await self.mark(
                segment, reason=COPY_FAILED, broker_id=segment.broker_id, leader_epoch=None
            )
        except RemoteResourceNotFoundError:
            return  # a database that does not know it proves nothing
        except InvalidStateTransitionError as error:
            if error.metadata.get("from") != RemoteLogSegmentState.DELETE_SEGMENT_FINISHED.name:
                return
        await self.delete_objects(segment)

    def last_failure_ms(self, segment: RemoteLogSegmentMetadata) -> int:
        """Wall-clock time of a segment's last failed deletion here, or 0; used to retry failures last."""
        return self._failures.last_failure_ms(segment)

    async def mark(
        self,
        segment: RemoteLogSegmentMetadata,
        *,
        reason: str,
        broker_id: int,
        leader_epoch: int | None,
    ) -> None:
        """Moves the segment to DELETE_SEGMENT_STARTED; expiration then retries until it is deleted."""
        state = RemoteLogSegmentState.DELETE_SEGMENT_STARTED
        await self._move(segment, state, reason, broker_id, leader_epoch)

    async def delete_objects(self, segment: RemoteLogSegmentMetadata) -> None:
        """Deletes the objects of a marked segment."""
        topic = segment.topic_id_partition.topic
        self._telemetry.count("delete.requests", 1, topic)
        try:
            if self._require_store:
                await self._require_store()
            await self._storage.delete_log_segment_data(segment)
        except AquiferError as error:
            self._telemetry.count("delete.errors", 1, topic)
            self._failures.failed(segment, error)
            raise

    async def delete_remains(
        self, partition: TopicIdPartition, *, superseded: bool = False
    ) -> None:
        """Deletes a partition's objects that metadata does not list, as `RemoteStorageManager` describes."""
        if self._require_store:
            await self._require_store()
        await self._storage.delete_remains(partition, superseded=superseded)

    async def finish(
        self,
        segment: RemoteLogSegmentMetadata,
        *,
        reason: str,
        broker_id: int,
        leader_epoch: int | None,
    ) -> None:
        """Moves a segment without objects to DELETE_SEGMENT_FINISHED."""
        state = RemoteLogSegmentState.DELETE_SEGMENT_FINISHED
        await self._move(segment, state, reason, broker_id, leader_epoch)
        self._note_deleted(segment, reason)

    async def mark_all(
        self,
        segments: Sequence[RemoteLogSegmentMetadata],
        *,
        reason: str,
        leader: Assignment | None = None,
    ) -> bool:
        """Like `mark` for up to 500 segments of a partition. False if the caller must mark them one by one."""
        state = RemoteLogSegmentState.DELETE_SEGMENT_STARTED
        return await self._move_all(segments, state, reason, leader)

    async def finish_all(
        self,
        segments: Sequence[RemoteLogSegmentMetadata],
        *,
        reason: str,
        leader: Assignment | None = None,
    ) -> bool:
        """Like `finish` for up to 500 segments of a partition. False if the caller must finish them one by one."""
        if not await self._move_all(
            segments, RemoteLogSegmentState.DELETE_SEGMENT_FINISHED, reason, leader
        ):
            return False
        for segment in segments:
            self._note_deleted(segment, reason)
        return True

    async def _move_all(
        self,
        segments: Sequence[RemoteLogSegmentMetadata],
        state: RemoteLogSegmentState,
        reason: str,
        leader: Assignment | None,
    ) -> bool:
        if not segments:
            return True
        step = DeletionStep(
            state=state,
            reason=reason,
            event_timestamp_ms=self._clock.now_ms(),
            broker_id=leader.broker_id if leader else None,
            leader_epoch=leader.leader_epoch if leader else None,
        )
        ids = [segment.segment_id.id for segment in segments]
        return await self._metadata.record_deletions(segments[0].topic_id_partition, ids, step)

    def _note_deleted(self, segment: RemoteLogSegmentMetadata, reason: str) -> None:
        topic = segment.topic_id_partition.topic
        self._telemetry.count("delete.bytes", segment.segment_size_bytes, topic)
        logger.info(
            "segment_deleted",
            **segment_log_fields(segment),
            start_offset=segment.start_offset,
            end_offset=segment.end_offset,
            reason=reason,
        )
        self._failures.deleted(segment)

    async def _move(
        self,
        segment: RemoteLogSegmentMetadata,
        state: RemoteLogSegmentState,
        reason: str,
        broker_id: int,
        leader_epoch: int | None,
    ) -> None:
        update = RemoteLogSegmentMetadataUpdate(
            segment_id=segment.segment_id,
            event_timestamp_ms=self._clock.now_ms(),
            state=state,
            broker_id=broker_id,
            custom_metadata=segment.custom_metadata,
            reason=reason,
        )
        await self._metadata.update_remote_log_segment_metadata(update, leader_epoch=leader_epoch)


def log_failed_deletion(segment: RemoteLogSegmentMetadata, why: str, error: AquiferError) -> None:
    """Logs a failed deletion. `why` is the reason for which the segment was to be deleted."""
    fields = segment_log_fields(segment)
    logger.warning(
        "segment_deletion_failed", **fields, why=why, reason=error.reason.value, error=str(error)
    )
