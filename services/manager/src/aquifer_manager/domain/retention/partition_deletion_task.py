"""Deletes all remote data of a partition (KIP-405).

Every step is recorded in metadata before it is taken, so any manager can resume the deletion, and
several can run it concurrently.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import structlog
from aquifer_core.bounds.services import DELETED_SEGMENTS
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    InvalidStateTransitionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock, RemoteLogMetadataManager
from aquifer_core.remote_log.segment_lifecycle import PARTITION_DELETED
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata, RemotePartitionDeleteMetadata
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState

from aquifer_manager.domain.ports import Telemetry
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion, log_failed_deletion
from aquifer_manager.domain.scheduling.tasks import ActionKind, TaskAction, TaskKey, TaskOutcome

logger = structlog.get_logger(__name__)

_REASON: Final = PARTITION_DELETED
_NO_BROKER_ID: Final = -1
_SEGMENTS_AT_ONCE: Final = 96
"""For all partitions together. It is more than a storage service works on, so that it can fill the
store's bulk requests.
"""
_WRITES_AT_ONCE: Final = 8
_State = RemotePartitionDeleteState
_SegmentState = RemoteLogSegmentState


class PartitionDeletionTask:
    """Deletes a partition that is marked for deletion, and is retried until it succeeds.

    It records STARTED in metadata, deletes every segment, deletes the partition's other objects,
    and records FINISHED. An unfinished copy is assumed to write no more objects once it is older
    than `copy_abandoned_after_ms`. One run deletes at most `segments_per_run` segments.
    """

    def __init__(
        self,
        metadata: RemoteLogMetadataManager,
        deletion: SegmentDeletion,
        *,
        clock: Clock,
        telemetry: Telemetry,
        copy_abandoned_after_ms: int,
        segments_per_run: int = DELETED_SEGMENTS.most,
    ) -> None:
        self._metadata = metadata
        self._deletion = deletion
        self._clock = clock
        self._telemetry = telemetry
        self._copy_abandoned_after_ms = copy_abandoned_after_ms
        self._segments_per_run = segments_per_run
        # These limit the concurrent deletions in the store, and the single updates in metadata.
        self._deletions = asyncio.Semaphore(_SEGMENTS_AT_ONCE)
        self._writes = asyncio.Semaphore(_WRITES_AT_ONCE)

    async def run(self, key: TaskKey) -> TaskOutcome:
        """Deletes up to `segments_per_run` segments of a partition that is marked for deletion.

        Once none is left, and no upload may still be writing, it deletes the partition's remaining
        objects and finishes the deletion.

        Raises:
            AquiferError: A step failed, or some segments could not be deleted; the next run
                continues.
        """
        tip = key.topic_id_partition
        with self._telemetry.span("delete partition", tip, {}):
            if not await self._start(tip):
                self._telemetry.end_series(tip.topic)
                return TaskOutcome(finished=True)
            segments, are_the_last = await self._list(tip)
            actions, pending_copies = await self._delete_all(segments, complete=are_the_last)
            if pending_copies:
                logger.info(
                    "partition_deletion_waits_for_copies", topic=tip.topic, copies=pending_copies
                )
            if pending_copies or not are_the_last:
                # The next run follows at once only if this one has made progress.
                return TaskOutcome(actions=actions, more_work=bool(actions) and not are_the_last)
            await self._deletion.delete_remains(tip)
            await self._record(tip, _State.DELETE_PARTITION_FINISHED)
        self._telemetry.end_series(tip.topic)
        logger.info("partition_deleted", topic=tip.topic, partition=tip.partition)
        return TaskOutcome(actions=actions, finished=True)

    async def _start(self, tip: TopicIdPartition) -> bool:
        """Records that the deletion has started. Returns False if it has already finished or was undone."""
        try:
            await self._record(tip, _State.DELETE_PARTITION_STARTED)
        except InvalidStateTransitionError as error:
            # An empty state means that the partition is not marked, as after an undone deletion.
            if error.metadata.get("from") not in (_State.DELETE_PARTITION_FINISHED.name, ""):
                raise
            return False
        return True

    async def _record(self, tip: TopicIdPartition, state: RemotePartitionDeleteState) -> None:
        await self._metadata.put_remote_partition_delete_metadata(
            RemotePartitionDeleteMetadata(
                topic_id_partition=tip,
                state=state,
                event_timestamp_ms=self._clock.now_ms(),
                broker_id=_NO_BROKER_ID,
            )
        )

    async def _list(self, tip: TopicIdPartition) -> tuple[list[RemoteLogSegmentMetadata], bool]:
        """Returns up to `segments_per_run` segments to delete, and whether they are all that remain.

        Segments whose deletion has started come after the others, because another manager may be
        deleting them. Those that have failed here come last, the most recent failure at the end.
        """
        started: list[RemoteLogSegmentMetadata] = []
        segments: list[RemoteLogSegmentMetadata] = []
        failed: list[RemoteLogSegmentMetadata] = []
        limit = self._segments_per_run
        try:
            async with closing(self._metadata.list_remote_log_segments(tip)) as listing:
                async for segment in listing:
                    if self._deletion.last_failure_ms(segment):
                        failed.append(segment)
                    elif segment.state is _SegmentState.DELETE_SEGMENT_STARTED:
                        # One more than the limit is kept, to show that the list is incomplete.
                        if len(started) <= limit:
                            started.append(segment)
                    elif len(segments) == limit:
                        return segments, False
                    else:
                        segments.append(segment)
        except RemoteResourceNotFoundError as error:
            if error.reason is not ErrorReason.PARTITION_NOT_FOUND:
                raise
        segments += started + sorted(failed, key=self._deletion.last_failure_ms)
        return segments[:limit], len(segments) <= limit

    async def _delete_all(
        self, segments: list[RemoteLogSegmentMetadata], *, complete: bool
    ) -> tuple[tuple[TaskAction, ...], int]:
        """Marks the segments, erases their objects, and finishes their deletion in metadata.

        Marking and finishing are each tried in one call for all segments. If metadata declines that
        call, the step is done for each segment separately.

        `complete` says that these are the partition's last segments. The first failure is raised,
        unless the run has deleted some segments and more are waiting.

        Returns:
            An action for each deleted segment, and the number of segments that stay because an
                upload may still write to them.
        """
        failures: list[AquiferError] = []
        erased: list[RemoteLogSegmentMetadata] = []  # Their objects are deleted for good.
        gone: list[RemoteLogSegmentMetadata] = []  # Their deletion is finished in metadata.

        async def attempt(
            step: Callable[[RemoteLogSegmentMetadata], Awaitable[None]],
            segment: RemoteLogSegmentMetadata,
        ) -> None:
            try:
                await step(segment)
            except AquiferError as error:
                failures.append(error)
                log_failed_deletion(segment, _REASON, error)

        async def erase(segment: RemoteLogSegmentMetadata) -> None:
            """Marks the segment if the call for all segments has not, and deletes its objects."""
            async with self._deletions:
                if not are_marked and not await self._mark(segment):
                    gone.append(segment)  # Another manager has finished its deletion.
                    return
                await self._deletion.delete_objects(segment)
                if not await self._may_be_written(segment):
                    erased.append(segment)

        async def finish(segment: RemoteLogSegmentMetadata) -> None:
            async with self._writes:
                await self._deletion.finish(
                    segment, reason=_REASON, broker_id=segment.broker_id, leader_epoch=None
                )
            gone.append(segment)

        are_marked = await self._deletion.mark_all(segments, reason=_REASON)
        await gather_all(attempt(erase, segment) for segment in segments)
        if await self._deletion.finish_all(erased, reason=_REASON):
            gone += erased
        else:
            await gather_all(attempt(finish, segment) for segment in erased)
        if failures and (complete or not gone):
            raise failures[0]
        actions = tuple(
            TaskAction(segment=segment, action=ActionKind.DELETED, reason=_REASON)
            for segment in sorted(gone, key=lambda segment: segment.start_offset)
        )
        return actions, len(segments) - len(gone) - len(failures)

    async def _mark(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Marks one segment. False if another manager has finished its deletion, and so has deleted its objects."""
        if segment.state is not _SegmentState.DELETE_SEGMENT_STARTED:
            try:
                async with self._writes:
                    await self._deletion.mark(
                        segment, reason=_REASON, broker_id=segment.broker_id, leader_epoch=None
                    )
            except InvalidStateTransitionError:
                return False
        return True

    async def _may_be_written(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Returns whether an upload may still write objects of a segment that is marked for deletion.

        That is possible if the copy has never finished, and began less than
        `copy_abandoned_after_ms` ago. The manager that runs the copy normally cleans up as soon as
        its commit is rejected, but it may have died. This task therefore keeps the segment in
        metadata, and deletes its objects again in each run, until that time has passed.
        """
        if segment.state is _SegmentState.COPY_SEGMENT_FINISHED:
            return False
        history = await self._metadata.segment_history(segment.segment_id)
        if any(event.to_state is _SegmentState.COPY_SEGMENT_FINISHED for event in history):
            return False
        begun_ms = [
            event.timestamp_ms
            for event in history
            if event.to_state is _SegmentState.COPY_SEGMENT_STARTED
        ]
        age_ms = expiry_time_ms(self._clock) - max(begun_ms, default=0)
        return age_ms < self._copy_abandoned_after_ms
