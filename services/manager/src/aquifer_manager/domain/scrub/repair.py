"""Repairs what a scrub has found: deletes proven orphans and copies missing segments again.

An *orphan* is a stored segment that metadata does not list. A *lost* segment is one that metadata
lists, but that is missing from the store or corrupt. Its records are copied again from its
*sources*: the leader's local segments, and the segments that it replaced in a rewrite, if those are
still stored.
"""

from dataclasses import dataclass, replace

import structlog
from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.errors import (
    AquiferError,
    NotLeaderError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock, RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.remote_log.local_log import LogDescription, RolledSegment
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.copy.candidates import copy_metadata
from aquifer_manager.domain.copy.rate_limits import CopyRateLimits
from aquifer_manager.domain.copy.segment_copy import SegmentCopy
from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.leader_log import LeaderLogs
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.partitions.segment_pages import listed_segments
from aquifer_manager.domain.ports import segment_log_fields
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion
from aquifer_manager.domain.rewrite.successors import offsets_of
from aquifer_manager.domain.scheduling.tasks import (
    ActionKind,
    Remedy,
    TaskAction,
    TaskKey,
    TaskType,
)
from aquifer_manager.domain.scrub.coverage import Coverage
from aquifer_manager.domain.scrub.local_copies import local_copies, replaces
from aquifer_manager.domain.scrub.replaced_copies import ReplacedCopies

logger = structlog.get_logger(__name__)

_MISSING_REASON = "scrub: not in the store"
_LOSS_ACCEPTED_REASON = "scrub: loss accepted"
_LOCAL_SEGMENTS_AT_ONCE = 64


@dataclass(frozen=True, slots=True, kw_only=True)
class _Sources:
    """The local and replaced segments that have records of a lost segment.

    Attributes:
        is_whole: Whether they have all its records between them.
        needs_roll: Whether the leader's active segment has some of the records.
    """

    log: LogDescription
    local: list[RolledSegment]
    replaced: list[RemoteLogSegmentMetadata]
    is_whole: bool
    needs_roll: bool = False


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
        self._registry = registry
        self._logs = logs
        self._storage = storage
        self._metadata = metadata
        self._copies = copies
        self._deletion = deletion
        self._limits = limits
        self._clock = clock
        self._replaced = ReplacedCopies(storage, metadata, clock)

    async def leader_log(self, tip: TopicIdPartition) -> LogDescription | None:
        """The leader's log; None when no leader is registered or it does not respond."""
        try:
            assignment = self._registry.leader(tip)
            return None if assignment is None else await self._logs.describe(assignment)
        except AquiferError as error:
            logger.info("leader_not_asked", topic=tip.topic, partition=tip.partition, error=error)
            return None

    async def advise(self, finding: TaskAction, coverage: Coverage) -> TaskAction:
        """Returns a missing segment's finding with its remedy, or with the reason why it has none.

        The remedy is REMOVE if intact segments have all its offsets, which `coverage` tells. It is
        COPY_AGAIN if the sources have all its records, or if the leader's active segment has some
        and must be rolled first. The finding of a corrupt segment is returned unchanged.
        """
        if finding.action is not ActionKind.MISSING:
            return finding
        segment = finding.segment
        uncovered_ranges = coverage.left(None, 0)
        if not uncovered_ranges:
            return replace(finding, remedy=Remedy.REMOVE, detail="other copies hold its records")
        tip = segment.topic_id_partition
        assignment = self._registry.leader(tip)
        if assignment is None or await self.leader_log(tip) is None:
            return replace(
                finding, detail="its leader is unreachable or not registered with this manager"
            )
        sources = await self._sources(assignment, segment)
        if not (sources.is_whole or sources.needs_roll):
            if sources.local or sources.replaced:
                detail = "only some of its records exist elsewhere; accepting the loss keeps those"
                return replace(finding, detail=detail)
            return replace(finding, detail="its leader does not have its records locally")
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
        """Deletes a missing segment from metadata, and returns its finding with the outcome.

        If the remedy is COPY_AGAIN, the segment's records are first copied to new segments. The
        missing segment is then deleted only if all its records were copied.

        Raises:
            AquiferError: a step failed; a copy that was made stays, and the next scrub completes
                the repair.
        """
        segment = finding.segment
        tip = segment.topic_id_partition
        assignment = self._registry.leader(tip)
        if assignment is None or not await self._is_still_missing(segment):
            return replace(finding, remedy=Remedy.NONE, detail="it is no longer missing")
        if finding.remedy is Remedy.COPY_AGAIN and not await self._copy_again(
            assignment, segment, parts=False
        ):
            return replace(finding, remedy=Remedy.NONE, detail="its leader no longer has it")
        await self._deletion.delete(
            segment,
            reason=_MISSING_REASON,
            broker_id=assignment.broker_id,
            leader_epoch=assignment.leader_epoch,
        )
        return replace(finding, healed=True)

    async def replace_or_discard(self, finding: TaskAction) -> TaskAction:
        """Copies as many of a lost segment's records as the sources have, then deletes the segment.

        Records that no source has are given up. Returns the finding with the outcome.

        Raises:
            AquiferError: a step failed, or the leader is not registered. No records are given up.
        """
        segment = finding.segment
        if (assignment := self._registry.leader(segment.topic_id_partition)) is None:
            raise NotLeaderError(
                "its leader, which may still have it, is not registered with this manager"
            )
        try:
            is_fully_restored = await self._copy_again(assignment, segment, parts=True)
        except AquiferError:
            # A diskless log learns only from the failed attempt that its WAL files are gone, so a
            # second attempt can succeed.
            is_fully_restored = await self._copy_again(assignment, segment, parts=True)
        await self._deletion.delete(
            segment,
            reason=_LOSS_ACCEPTED_REASON,
            broker_id=assignment.broker_id,
            leader_epoch=assignment.leader_epoch,
        )
        if is_fully_restored:
            return replace(finding, remedy=Remedy.COPY_AGAIN, healed=True)
        self._log("lost_segment_discarded", segment, finding.reason)
        return replace(
            finding, remedy=Remedy.REMOVE, healed=True, detail="its records are given up"
        )

    async def _copy_again(
        self, assignment: Assignment, segment: RemoteLogSegmentMetadata, *, parts: bool
    ) -> bool:
        """Copies a lost segment's records from its sources. Returns whether all were restored.

        `parts` allows a partial restoration. Without it, nothing is copied unless the sources have
        all the records. The leader's active segment is rolled first if it has any of the records.
        """
        tip, broker = assignment.topic_id_partition, self._logs.broker(assignment)
        await self._logs.prepare(assignment)
        sources = await self._sources(assignment, segment)
        if sources.needs_roll:
            await broker.roll_segment(tip, assignment.leader_epoch)
            sources = await self._sources(assignment, segment)
        if sources.needs_roll:
            raise UnavailableError("its leader has its records but cannot copy them yet; retry")
        if not (sources.is_whole or parts):
            return False
        for original in sources.replaced:
            await self._replaced.copy(assignment, original)
            self._log("missing_segment_copied_again", segment, f"from {original.segment_id.id}")
        for local in sources.local:
            key = TaskKey(tip, TaskType.SCRUB)
            await self._limits.wait(key, assignment.broker_id, local.size_bytes)
            copy = copy_metadata(
                sources.log, local, broker_id=assignment.broker_id, now_ms=self._clock.now_ms()
            )
            await self._copies.copy(assignment, broker, copy)
            self._log("missing_segment_copied_again", segment, str(copy.segment_id.id))
        return sources.is_whole

    async def _sources(self, assignment: Assignment, segment: RemoteLogSegmentMetadata) -> _Sources:
        """Finds the segments from which a lost segment's records can be copied again.

        The result is the first of these that applies:

        1. The segments that a rewrite replaced with the lost one, if they have all its offsets.
        2. The leader's local segments, if they have all its records.
        3. Both kinds together, which may still lack some records.
        """
        log = await self._local_log(assignment, segment)
        lost_offsets, replaced = (
            offsets_of(segment, log.log_start_offset),
            await self._replaced.of(segment),
        )
        uncovered = without([lost_offsets], map(offsets_of, replaced))
        if replaced and not uncovered:
            return _Sources(log=log, local=[], replaced=replaced, is_whole=True)
        local = local_copies(log, segment)
        if replaces(local, segment, log.log_start_offset):
            return _Sources(log=log, local=local, replaced=[], is_whole=True)
        uncovered = without(
            uncovered, (range(rolled.base_offset, rolled.end_offset + 1) for rolled in local)
        )
        offsets_after_rolled = (rolled.end_offset + 1 for rolled in log.segments)
        active_segment_start = max([log.local_log_start_offset, *offsets_after_rolled])
        return _Sources(
            log=log,
            local=local,
            replaced=replaced,
            # Local segments alone are not whole, even if they span all offsets: case 2 failed.
            is_whole=bool(replaced) and not uncovered,
            # A roll helps if all of these hold:
            # - The lost segment is not compacted, since local records cannot replace such a one.
            # - Its last offset is in the active segment, below the last stable offset.
            # - The leader has that offset in the same leader epoch as the lost segment.
            needs_roll=not segment.is_compacted
            and active_segment_start < lost_offsets.stop <= log.last_stable_offset
            and log.epoch_cache().epoch_for_offset(segment.end_offset)
            == max(segment.segment_leader_epochs),
        )

    async def _local_log(
        self, assignment: Assignment, segment: RemoteLogSegmentMetadata
    ) -> LogDescription:
        """Describes the leader's log, with its rolled segments from `segment`'s start to its end.

        The leader lists a limited number of segments at once, so this may take several requests.
        """
        rolled: list[RolledSegment] = []
        while True:
            log = await self._logs.describe(
                assignment,
                segments_from_offset=rolled[-1].end_offset + 1 if rolled else segment.start_offset,
                max_segments=_LOCAL_SEGMENTS_AT_ONCE,
            )
            rolled += log.segments
            if not log.segments or rolled[-1].end_offset >= segment.end_offset:
                return replace(log, segments=tuple(rolled))

    async def _is_still_missing(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Whether the segment is still finished in metadata, and still absent from the store."""
        if not await self._is_finished(segment):
            return False
        try:
            await self._storage.describe_segment(segment)
        except RemoteResourceNotFoundError:
            return True
        return False

    async def _is_finished(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Whether metadata lists the segment as COPY_SEGMENT_FINISHED at this moment."""
        tip, start_offset = segment.topic_id_partition, segment.start_offset
        async with closing(listed_segments(self._metadata, tip, start_offset)) as listed:
            async for other in listed:
                if other.segment_id == segment.segment_id:
                    return other.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
                if other.start_offset > start_offset:
                    break
        return False

    def _log(self, event: str, segment: RemoteLogSegmentMetadata, why: str) -> None:
        logger.warning(
            event,
            **segment_log_fields(segment),
            start_offset=segment.start_offset,
            end_offset=segment.end_offset,
            why=why,
        )
