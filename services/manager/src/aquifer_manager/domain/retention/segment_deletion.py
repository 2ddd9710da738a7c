"""Deletes remote segments in three steps, as Kafka's RemoteLogManager does.

A deletion *marks* the segment as DELETE_SEGMENT_STARTED in metadata, deletes its objects from the
store, and then *finishes* it as DELETE_SEGMENT_FINISHED in metadata.
"""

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
    """Deletes segments. Every step is idempotent, so a deletion that failed is simply tried again.

    `require_store` raises if the storage service uses the wrong object store.
    """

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
        """Deletes the objects of an uploaded segment, unless metadata shows that it was committed.

        The segment stays marked, so expiration deletes it once more, in case the upload is still in
        flight.
        """
        try:
            await self.mark(
                segment, reason=COPY_FAILED, broker_id=segment.broker_id, leader_epoch=None
            )
        except RemoteResourceNotFoundError:
            return  # an unknown segment is no proof that the upload was not committed
        except InvalidStateTransitionError as error:
            # Metadata refuses the mark if the segment is committed, or is already deleted. Only in
            # the latter case may the objects be deleted.
            may_be_committed = (
                error.metadata.get("from") != RemoteLogSegmentState.DELETE_SEGMENT_FINISHED.name
            )
            if may_be_committed:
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
        """Deletes a partition's objects that metadata does not list.

        By default, this erases whatever the store still has of a partition whose topic is deleted
        for good. With `superseded`, the partition is still in use. Only the data of segments that
        lack a manifest is then erased, and only if other segments have their offsets.
        """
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
        """Moves up to 500 segments of one partition to DELETE_SEGMENT_STARTED, all or none.

        Returns False if nothing was changed, so that the caller must mark the segments one by one.
        """
        state = RemoteLogSegmentState.DELETE_SEGMENT_STARTED
        return await self._move_all(segments, state, reason, leader)

    async def finish_all(
        self,
        segments: Sequence[RemoteLogSegmentMetadata],
        *,
        reason: str,
        leader: Assignment | None = None,
    ) -> bool:
        """Moves up to 500 segments of one partition to DELETE_SEGMENT_FINISHED, all or none.

        Their objects must be deleted already. Returns False if nothing was changed, so that the
        caller must finish the segments one by one.
        """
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
        """Records a new state for segments of one partition in one request to metadata.

        Returns False if metadata changed nothing, because each segment needs its own update.
        """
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
        """Counts and logs a finished deletion, and tells the record of failed deletions about it."""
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
        """Records a segment's new state in metadata. `leader_epoch` fences a replaced leader."""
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
