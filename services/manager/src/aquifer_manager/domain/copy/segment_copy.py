"""Copies one segment: record it, have the broker upload it, then commit or roll back.

An operation with an unknown outcome is never assumed to have failed:

* the response to COPY_SEGMENT_FINISHED was lost: the update is retried, now or in the next run, and no object
  is deleted until metadata has definitively rejected it;
* the response to an upload was lost: the copy is rolled back, and the next expiration deletes its objects
  again, because the upload may still have been writing.
"""

from collections.abc import Awaitable, Callable

import structlog
from aquifer_core.errors import (
    AquiferError,
    InvalidRequestError,
    InvalidStateTransitionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ports import Clock, RemoteLogMetadataManager
from aquifer_core.remote_log.segment_lifecycle import COPY_FAILED
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.segment import (
    MAX_CUSTOM_METADATA_BYTES,
    CopyResult,
    RemoteLogSegmentMetadata,
    RemoteLogSegmentMetadataUpdate,
)
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.backoff import RETRIABLE, retry_until
from aquifer_manager.domain.copy.upload_slots import UploadSlots
from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.state import PartitionWork, Uncommitted
from aquifer_manager.domain.ports import BrokerLogs, segment_log_fields
from aquifer_manager.domain.remote_index.indexes import RemoteIndexes
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion

logger = structlog.get_logger(__name__)


class SegmentCopy:
    """Copies single segments, and resolves copies whose outcome is unknown.

    To *commit* a copy is to mark it as finished in metadata. To *roll it back* is to mark it for
    deletion and delete its objects. The partition's `work` tracks each unresolved copy
    (`in_progress`) by id: `stored` ones are uploaded and wait for their commit, `uncommitted` ones
    need their commit repeated, and `failed` ones need a rollback.

    A run retries a metadata write for `commit_timeout_s`. `require_store` raises if storage uses
    the wrong store.
    """

    def __init__(
        self,
        metadata: RemoteLogMetadataManager,
        deletion: SegmentDeletion,
        *,
        uploads: UploadSlots,
        indexes: RemoteIndexes,
        clock: Clock,
        backoff: Backoff,
        commit_timeout_s: float = 30.0,
        require_store: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._metadata = metadata
        self._deletion = deletion
        self._uploads = uploads
        self._indexes = indexes
        self._clock = clock
        self._backoff = backoff
        self._commit_timeout_s = commit_timeout_s
        self._require_store = require_store

    async def copy(
        self, assignment: Assignment, broker: BrokerLogs, segment: RemoteLogSegmentMetadata
    ) -> None:
        """Copies a segment; when this returns it is finished in metadata.

        Raises:
            AquiferError: the copy failed; this or a later run rolls it back.
        """
        await self.commit(assignment.work, await self.store(assignment, broker, segment))

    async def store(
        self, assignment: Assignment, broker: BrokerLogs, segment: RemoteLogSegmentMetadata
    ) -> Uncommitted:
        """Records and uploads a segment. Must be followed by `commit` or `leave`.

        Raises:
            AquiferError: the upload failed; this or a later run rolls it back.
        """
        if self._require_store:
            await self._require_store()
        work, segment_id = assignment.work, segment.segment_id.id
        work.in_progress.add(segment_id)
        work.begun[segment_id] = segment
        try:
            await self._add(segment, assignment)
            result = await self._upload(assignment, broker, segment)
        except BaseException:
            # The next run rolls the copy back, also after a cancellation. A copy that is not in
            # `in_progress` was rejected by metadata, or has been rolled back already.
            if segment_id in work.in_progress:
                work.failed[segment_id] = segment
            raise
        work.stored[segment_id] = segment
        return Uncommitted(
            metadata=segment,
            update=self._finish_update(segment, result, assignment.broker_id),
            leader_epoch=assignment.leader_epoch,
            remote_log_index=result.remote_log_index,
        )

    async def commit(self, work: PartitionWork, uncommitted: Uncommitted) -> None:
        """Marks a stored segment as finished. All older copies must already be committed.

        Raises:
            AquiferError: the outcome is unknown and a later run resolves it, or the commit was rejected and
                the objects are deleted.
        """
        segment_id = uncommitted.metadata.segment_id.id
        work.stored.pop(segment_id, None)
        try:
            await self._commit(work, uncommitted)
        except BaseException:
            # Unless `_commit` has found the commit rejected, the next run must repeat it.
            if segment_id in work.in_progress and segment_id not in work.failed:
                work.uncommitted[segment_id] = uncommitted
            raise

    def leave(self, work: PartitionWork, stored: Uncommitted) -> None:
        """Abandons a stored segment, for `settle` to roll back."""
        segment_id = stored.metadata.segment_id.id
        work.stored.pop(segment_id, None)
        work.failed[segment_id] = stored.metadata

    async def give_up(self, work: PartitionWork, stored: Uncommitted, *, keep: bool) -> None:
        """Handles a stored segment whose predecessor was not committed.

        Set `keep` if the predecessor's outcome is unknown. The next run's `settle` then repeats the
        predecessor's commit, and commits this copy after it. Without `keep`, this copy is rolled
        back, now or in a later run.
        """
        segment = stored.metadata
        self.leave(work, stored)  # This moves the copy from `work.stored` to `work.failed`.
        if keep:
            work.uncommitted[segment.segment_id.id] = stored
            del work.failed[segment.segment_id.id]
        else:
            await self._try_roll_back(work, segment, segment.broker_id, upload_ended=True)

    async def settle(self, work: PartitionWork, broker_id: int) -> None:
        """Finish the work of earlier runs: commit stored copies and roll back failed ones.

        Raises:
            AquiferError: a copy is still unresolved.
        """
        for uncommitted in list(work.uncommitted.values()):
            await self._commit(work, uncommitted, repeated=True)
        for segment in list(work.failed.values()):
            await self._roll_back(work, segment, broker_id, upload_ended=False)

    async def _add(self, segment: RemoteLogSegmentMetadata, assignment: Assignment) -> None:
        """Records the start of a copy in metadata, with retries."""
        try:
            await retry_until(
                lambda: self._metadata.add_remote_log_segment_metadata(
                    segment, leader_epoch=assignment.leader_epoch
                ),
                backoff=self._backoff,
                deadline_s=self._clock.monotonic_s() + self._commit_timeout_s,
                clock=self._clock,
            )
        except RETRIABLE:
            raise
        except AquiferError:
            # Definitively rejected: nothing was recorded or uploaded.
            self._forget(assignment.work, segment)
            raise

    async def _upload(
        self, assignment: Assignment, broker: BrokerLogs, segment: RemoteLogSegmentMetadata
    ) -> CopyResult:
        """Has the broker upload a segment. After a failure, it tries a rollback and raises."""
        try:
            async with self._uploads.upload() as upload:
                result = await broker.copy_segment(
                    segment, assignment.leader_epoch, on_progress=upload.sent
                )
            custom = result.custom_metadata or b""
            if len(custom) > MAX_CUSTOM_METADATA_BYTES:
                raise InvalidRequestError(
                    f"the storage manager's custom metadata has {len(custom)} bytes, "
                    f"at most {MAX_CUSTOM_METADATA_BYTES} are allowed"
                )
            return result
        except Exception as error:
            logger.warning(
                "segment_copy_failed",
                **segment_log_fields(segment),
                start_offset=segment.start_offset,
                error=str(error),
            )
            # After a timeout or a lost connection, the broker may still be uploading.
            upload_ended = isinstance(error, AquiferError) and not isinstance(error, RETRIABLE)
            await self._try_roll_back(
                assignment.work, segment, assignment.broker_id, upload_ended=upload_ended
            )
            raise

    async def _commit(
        self, work: PartitionWork, uncommitted: Uncommitted, *, repeated: bool = False
    ) -> None:
        """Marks a copy as finished in metadata, with retries, and records that in `work` and the index.

        `repeated` means that an earlier run may have sent this commit. If a commit is sent more
        than once, an earlier attempt may have succeeded even though the last one is rejected. The
        segment's history then shows whether the copy is finished. A copy that is really rejected is
        rolled back, and the error is raised.
        """
        may_be_repeated = repeated

        def note_retry(_error: AquiferError) -> None:
            nonlocal may_be_repeated
            may_be_repeated = True

        try:
            await retry_until(
                lambda: self._metadata.update_remote_log_segment_metadata(
                    uncommitted.update, leader_epoch=uncommitted.leader_epoch
                ),
                backoff=self._backoff,
                deadline_s=self._clock.monotonic_s() + self._commit_timeout_s,
                clock=self._clock,
                on_failure=note_retry,
            )
        except RETRIABLE:
            raise
        except AquiferError:
            has_succeeded_earlier = may_be_repeated and await self._is_finished(uncommitted)
            if not has_succeeded_earlier:
                await self._refused(work, uncommitted)
                raise
        work.uncommitted.pop(uncommitted.metadata.segment_id.id, None)
        work.note_copied(uncommitted.metadata, uncommitted.leader_epoch)
        finished = uncommitted.metadata.with_update(uncommitted.update)
        self._indexes.copied(finished, uncommitted.remote_log_index)

    async def _is_finished(self, uncommitted: Uncommitted) -> bool:
        """Checks the segment's history for a commit whose response was lost."""
        history = await self._metadata.segment_history(uncommitted.metadata.segment_id)
        return any(
            event.to_state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED for event in history
        )

    async def _refused(self, work: PartitionWork, uncommitted: Uncommitted) -> None:
        """Handles a rejected commit: rolls the copy back, and schedules the rollback of later copies.

        The rollback is safe because the segment was never readable. Later copies must not be
        committed either, because the finished segments would have a gap.
        """
        segment = uncommitted.metadata
        work.uncommitted.pop(segment.segment_id.id, None)
        for later in list(work.uncommitted.values()):
            if later.metadata.start_offset > segment.start_offset:
                del work.uncommitted[later.metadata.segment_id.id]
                self.leave(work, later)
        work.failed[segment.segment_id.id] = segment
        await self._try_roll_back(work, segment, segment.broker_id, upload_ended=True)

    async def _try_roll_back(
        self,
        work: PartitionWork,
        segment: RemoteLogSegmentMetadata,
        broker_id: int,
        *,
        upload_ended: bool,
    ) -> None:
        """Rolls back an unfinished copy, and only logs a failure to do so."""
        try:
            await self._roll_back(work, segment, broker_id, upload_ended=upload_ended)
        except Exception as error:
            self._log_left_over(segment, error)

    async def _roll_back(
        self,
        work: PartitionWork,
        segment: RemoteLogSegmentMetadata,
        broker_id: int,
        *,
        upload_ended: bool,
    ) -> None:
        """Rolls back an unfinished copy: marks it for deletion in metadata, and deletes its objects.

        Once it is marked, the expiration task completes the deletion if a later step fails. A copy
        that seemed abandoned but has since finished is kept, because metadata rejects the mark.

        The calls carry no leader epoch, because a fenced leader must still clean up its own copy,
        which no other leader can finish.

        Args:
            upload_ended: Whether the upload has certainly ended. If not, the entry in metadata is
                left to the next expiration, which deletes the objects once more.

        Raises:
            AquiferError: The copy could not be marked.
        """
        try:
            await self._deletion.mark(
                segment, reason=COPY_FAILED, broker_id=broker_id, leader_epoch=None
            )
        except (RemoteResourceNotFoundError, InvalidStateTransitionError) as error:
            if error.metadata.get("from") == RemoteLogSegmentState.COPY_SEGMENT_FINISHED.name:
                self._keep(work, segment)
                return
            # The copy was never recorded, or another manager has deleted it. The upload may have
            # written an object after that deletion, so the objects are deleted here too.
            logger.debug("failed_copy_is_gone", segment_id=str(segment.segment_id.id), error=error)
            recorded = False
        else:
            recorded = True
        self._forget(work, segment)
        try:
            await self._deletion.delete_objects(segment)
            if upload_ended and recorded:
                await self._deletion.finish(
                    segment, reason=COPY_FAILED, broker_id=broker_id, leader_epoch=None
                )
        except AquiferError as error:
            self._log_left_over(segment, error)

    def _keep(self, work: PartitionWork, segment: RemoteLogSegmentMetadata) -> None:
        """Cancels the rollback of a copy that seemed abandoned, but that its manager has finished.

        The partition has one more remote segment than `work` knows of. The highest remote offset
        and the last results of retention and rewrites are cleared, to be looked up again.
        """
        logger.info(
            "copy_was_finished", **segment_log_fields(segment), end_offset=segment.end_offset
        )
        self._forget(work, segment)
        work.copied_offset = None
        work.idle_plan = work.rewrite_wait = None

    def _log_left_over(self, segment: RemoteLogSegmentMetadata, error: Exception) -> None:
        logger.warning("failed_copy_left_over", **segment_log_fields(segment), error=str(error))

    def _forget(self, work: PartitionWork, segment: RemoteLogSegmentMetadata) -> None:
        work.failed.pop(segment.segment_id.id, None)
        work.in_progress.discard(segment.segment_id.id)
        work.begun.pop(segment.segment_id.id, None)

    def _finish_update(
        self, segment: RemoteLogSegmentMetadata, result: CopyResult, broker_id: int
    ) -> RemoteLogSegmentMetadataUpdate:
        return RemoteLogSegmentMetadataUpdate(
            segment_id=segment.segment_id,
            event_timestamp_ms=self._clock.now_ms(),
            state=RemoteLogSegmentState.COPY_SEGMENT_FINISHED,
            broker_id=broker_id,
            custom_metadata=result.custom_metadata,
            reason="copied",
        )
