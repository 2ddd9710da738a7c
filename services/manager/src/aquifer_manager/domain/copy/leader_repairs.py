"""Carries out the repairs that a leader asks for when it compares its log with the store before a conversion."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from aquifer_core.errors import (
    InvalidStateTransitionError,
    NotLeaderError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.domain.copy.candidates import copy_metadata
from aquifer_manager.domain.copy.rate_limits import CopyRateLimits
from aquifer_manager.domain.copy.segment_copy import SegmentCopy
from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.leader_log import LeaderLogs
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType

_REASON: Final = "conversion: replaced by the leader's copy"


class LeaderRepairs:
    """Copies and deletes single segments. Metadata fences both by the leader epoch.

    Attributes:
        on_changed: Set by the owner; gets a partition whose remote segments may have changed.
    """

    def __init__(
        self,
        registry: Registry,
        logs: LeaderLogs,
        *,
        copies: SegmentCopy,
        deletion: SegmentDeletion,
        limits: CopyRateLimits,
        clock: Clock,
    ) -> None:
        self._registry = registry
        self._logs = logs
        self._copies = copies
        self._deletion = deletion
        self._limits = limits
        self._clock = clock
        self.on_changed: Callable[[TopicIdPartition], None] = lambda _: None

    async def copy_again(self, tip: TopicIdPartition, leader_epoch: int, base_offset: int) -> None:
        """Copies the leader's local segment that holds `base_offset` to the store, under a new id.

        It implements `CopySegmentAgain`, and waits for the copy rate limits.

        Raises:
            NotLeaderError: No leader with this epoch is registered with this manager.
            RemoteResourceNotFoundError: The leader has no such rolled segment below its last stable
                offset.
        """
        assignment = self._leader(tip, leader_epoch)
        await self._logs.prepare(assignment)
        log = await self._logs.describe(
            assignment, segments_from_offset=base_offset, max_segments=1
        )
        if not log.segments or log.segments[0].end_offset >= log.last_stable_offset:
            raise RemoteResourceNotFoundError(
                f"the leader of {tip} has no stable rolled segment with offset {base_offset}"
            )
        local, broker_id = log.segments[0], assignment.broker_id
        await self._limits.wait(TaskKey(tip, TaskType.SCRUB), broker_id, local.size_bytes)
        copy = copy_metadata(log, local, broker_id=broker_id, now_ms=self._clock.now_ms())
        try:
            await self._copies.copy(assignment, self._logs.broker(assignment), copy)
        finally:
            self.on_changed(tip)

    async def discard(self, segment: RemoteLogSegmentMetadata, leader_epoch: int) -> None:
        """Deletes a remote segment whose offsets the leader has seen in other segments.

        It implements `DiscardSegment`, and succeeds if the segment is already gone.
        """
        broker_id = self._leader(segment.topic_id_partition, leader_epoch).broker_id
        try:
            # These errors mean that the segment is gone, as when the expiration task has completed
            # an earlier attempt to delete it.
            with suppress(InvalidStateTransitionError, RemoteResourceNotFoundError):
                await self._deletion.delete(
                    segment, reason=_REASON, broker_id=broker_id, leader_epoch=leader_epoch
                )
        finally:
            self.on_changed(segment.topic_id_partition)

    def _leader(self, tip: TopicIdPartition, leader_epoch: int) -> Assignment:
        assignment = self._registry.leader(tip)
        if assignment is None or assignment.leader_epoch != leader_epoch:
            raise NotLeaderError(
                f"no leader of {tip} in epoch {leader_epoch} is registered with this manager"
            )
        return assignment
