"""Scrub repairs: deletes proven orphans and recopies missing segments from the leader."""

from collections.abc import Mapping
from dataclasses import replace

import structlog
from aquifer_core.errors import AquiferError, NotLeaderError, RemoteResourceNotFoundError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock, RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.remote_log.local_log import LogDescription, RolledSegment
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.copy.candidates import copy_metadata
from aquifer_manager.domain.copy.rate_limits import CopyRateLimits
from aquifer_manager.domain.copy.segment_copy import SegmentCopy
from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.leader_log import LeaderLogs
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.partitions.segment_pages import listed_segments
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion
from aquifer_manager.domain.scheduling.tasks import (
    ActionKind,
    Remedy,
    TaskAction,
    TaskKey,
    TaskType,
)
from aquifer_manager.domain.scrub.coverage import Coverage
from aquifer_manager.domain.streams import closing

logger = structlog.get_logger(__name__)

_REASON = "scrub: not in the store"
_LOST = "scrub: loss accepted"


class ScrubRepair:
    """Repairs findings, rechecking the current state before each action."""

    def __init__(
        self,
        registry: Registry,
        logs: LeaderLogs,
        storage: RemoteStorageManager,
        metadata: RemoteLogMetadataManager,
        *,
        copies: SegmentCopy,
        deletion: SegmentDeletion,
        limits: CopyRateLimits,
        clock: Clock,
    ) -> None:
        """Initialize.

        Args:
            storage: where orphans are removed.
            metadata: where segments are looked up again.
            deletion: removes a lost copy from metadata.
        """
        self._registry = registry
        self._logs = logs
        self._storage = storage
        self._metadata = metadata
        self._copies = copies
        self._deletion = deletion
        self._limits = limits
        self._clock = clock

    async def leader_log(self, tip: TopicIdPartition) -> LogDescription | None:
        """The leader's log; None when no leader is registered or it does not respond."""
        return await self._described(tip, from_offset=0, max_segments=0)

    async def _described(
        self, tip: TopicIdPartition, *, from_offset: int, max_segments: int
    ) -> LogDescription | None:
        try:
            assignment = self._registry.leader(tip)
            if assignment is None:
                return None
            return await self._logs.describe(
                assignment, segments_from_offset=from_offset, max_segments=max_segments
            )
        except AquiferError as error:
            logger.info("leader_not_asked", topic=tip.topic, partition=tip.partition, error=error)
            return None

    async def advise(self, finding: TaskAction, coverage: Coverage) -> TaskAction:
        """Adds the possible remedy to a finding.

        Args:
            finding: missing or corrupt.
            coverage: its segment's coverage by intact segments.
        """
        if finding.action is not ActionKind.MISSING:
            return finding
        segment = finding.segment
        if not coverage.left(None, 0):
            return replace(finding, remedy=Remedy.REMOVE, detail="other copies hold its records")
        log = await self._described(
            segment.topic_id_partition, from_offset=segment.start_offset, max_segments=1
        )
        if log is None:
            return replace(
                finding, detail="its leader is unreachable or not registered with this manager"
            )
        if _local_segment(log, segment) is None:
            return replace(finding, detail="its leader does not have the same segment locally")
        return replace(finding, remedy=Remedy.COPY_AGAIN)

    async def remove(self, finding: TaskAction) -> TaskAction:
        """Removes the objects of a proven orphan. Idempotent.

        Raises:
            AquiferError: the store did not delete them.
        """
        segment = finding.segment
        await self._storage.delete_log_segment_data(segment)
        self._log("orphan_removed", segment, finding.reason)
        return replace(finding, healed=True)

    async def heal_missing(self, finding: TaskAction) -> TaskAction:
        """Copies a missing segment again under a new id, then takes the lost copy out of metadata.

        Raises:
            AquiferError: a step failed; a copy that was made stays, and the next scrub completes
                the repair.
        """
        segment = finding.segment
        tip = segment.topic_id_partition
        assignment = self._registry.leader(tip)
        if assignment is None or not await self._is_still_missing(segment):
            return replace(finding, remedy=Remedy.NONE, detail="it is no longer missing")
        if finding.remedy is Remedy.COPY_AGAIN and not await self._copy_again(assignment, segment):
            return replace(finding, remedy=Remedy.NONE, detail="its leader no longer has it")
        await self._deletion.delete(
            segment,
            reason=_REASON,
            broker_id=assignment.broker_id,
            leader_epoch=assignment.leader_epoch,
        )
        return replace(finding, healed=True)

    async def replace_or_discard(self, finding: TaskAction) -> TaskAction:
        """Deletes what is left of a damaged segment, after copying it again if its leader can.

        Raises:
            AquiferError: a step failed, or the leader was not asked; nothing is given up then.
        """
        segment = finding.segment
        if (assignment := self._registry.leader(segment.topic_id_partition)) is None:
            raise NotLeaderError(
                "its leader, which may still have it, is not registered with this manager"
            )
        try:
            is_copied = await self._copy_again(assignment, segment)
        except AquiferError:
            # A diskless log learns only from the attempt that its WAL files are gone.
            is_copied = await self._copy_again(assignment, segment)
        await self._deletion.delete(
            segment,
            reason=_LOST,
            broker_id=assignment.broker_id,
            leader_epoch=assignment.leader_epoch,
        )
        if is_copied:
            return replace(finding, remedy=Remedy.COPY_AGAIN, healed=True)
        self._log("lost_segment_discarded", segment, finding.reason)
        return replace(
            finding, remedy=Remedy.REMOVE, healed=True, detail="its records are given up"
        )

    async def _copy_again(self, assignment: Assignment, segment: RemoteLogSegmentMetadata) -> bool:
        log = await self._logs.prepare(assignment)
        log = await self._logs.describe(
            assignment, segments_from_offset=segment.start_offset, max_segments=1
        )
        local = _local_segment(log, segment)
        if local is None:
            return False
        key = TaskKey(assignment.topic_id_partition, TaskType.SCRUB)
        await self._limits.wait(key, assignment.broker_id, local.size_bytes)
        copy = copy_metadata(
            log, local, broker_id=assignment.broker_id, now_ms=self._clock.now_ms()
        )
        await self._copies.copy(assignment, self._logs.broker(assignment), copy)
        self._log("missing_segment_copied_again", segment, str(copy.segment_id.id))
        return True

    async def _is_still_missing(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Whether metadata still has it finished, and the store still does not have it."""
        if not await self._is_finished(segment):
            return False
        try:
            await self._storage.describe_segment(segment)
        except RemoteResourceNotFoundError:
            return True
        return False

    async def _is_finished(self, segment: RemoteLogSegmentMetadata) -> bool:
        tip, start_offset = segment.topic_id_partition, segment.start_offset
        async with closing(listed_segments(self._metadata, tip, start_offset)) as listed:
            async for each in listed:
                if each.segment_id == segment.segment_id:
                    return each.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
                if each.start_offset > start_offset:
                    break
        return False

    def _log(self, event: str, segment: RemoteLogSegmentMetadata, why: str) -> None:
        logger.warning(
            event,
            topic=segment.topic_id_partition.topic,
            partition=segment.topic_id_partition.partition,
            segment_id=str(segment.segment_id.id),
            start_offset=segment.start_offset,
            end_offset=segment.end_offset,
            why=why,
        )


def _local_segment(log: LogDescription, segment: RemoteLogSegmentMetadata) -> RolledSegment | None:
    """The local segment with the same records: same offsets, same size, same leader epochs."""
    if segment.is_compacted:
        return None
    for local in log.segments:
        if (local.base_offset, local.end_offset, local.size_bytes) == (
            segment.start_offset,
            segment.end_offset,
            segment.segment_size_bytes,
        ):
            epochs = log.epoch_cache().entries_in_range(local.base_offset, local.end_offset + 1)
            lineage = {entry.epoch: entry.start_offset for entry in epochs}
            start = log.log_start_offset
            same = _from(start, lineage) == _from(start, segment.segment_leader_epochs)
            return local if same else None
    return None


def _from(log_start_offset: int, epochs: Mapping[int, int]) -> dict[int, int]:
    """Leader epochs with their first offsets at or above the log start; leaders forget those of deleted records."""
    reached = [start for start in epochs.values() if start <= log_start_offset]
    floor = max(reached, default=0)
    return {
        epoch: max(start, log_start_offset) for epoch, start in epochs.items() if start >= floor
    }
