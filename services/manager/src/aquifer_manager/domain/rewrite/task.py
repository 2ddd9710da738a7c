"""Merges and compacts the remote segments of a diskless partition that a broker leads.

A *backlog* lists the rewrites that a partition needs. An *obstacle* is a text that says why they
cannot run now, and is empty if they can. A *trim* rewrites a segment without its deleted records. A
check that finds nothing due leaves a `RewriteWait`, with the conditions for the next check.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Final

from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    ErrorReason,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_core.runtime.streams import closing
from aquifer_core.text.amounts import as_duration

from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.leader_log import LeaderLogs
from aquifer_manager.domain.partitions.segment_pages import listed_segments
from aquifer_manager.domain.partitions.state import PartitionWork, RewriteWait
from aquifer_manager.domain.partitions.topic_config import (
    EXPIRATION_PAUSED_TEXT,
    RetentionOverrides,
    effective_retention,
)
from aquifer_manager.domain.rewrite.backlog import Backlog, plan_rewrites, trim_interval_ms
from aquifer_manager.domain.rewrite.limits import Limits
from aquifer_manager.domain.rewrite.run import RewriteParts, RewriteRun, first_dirty_offset
from aquifer_manager.domain.scheduling.tasks import Deferral, Idle, TaskKey, TaskOutcome

_STUCK_MS: Final = 3_600_000
_MAX_WAIT_MS: Final = 6 * 3_600_000
"""The longest time between two checks, because another manager may have copied segments meanwhile."""
_MERGES_PER_RUN: Final = 16
_LARGE_COMPACTION_OFFSETS: Final = 100_000
"""Compactions with more new offsets than this run one at a time, which bounds the memory for keys."""

FindKeptStart = Callable[[TopicIdPartition, int], Awaitable[int]]
"""Returns the kept start of a partition with this log start: the trash keeps the records from there."""


class RewriteTask:
    """Runs a partition's rewrites.

    It lists the segments only when something may be due, because most runs have nothing to do.

    If `may_merge` is False, the task only compacts. Without `find_kept_start`, there is no trash.
    """

    def __init__(
        self,
        parts: RewriteParts,
        logs: LeaderLogs,
        metadata: RemoteLogMetadataManager,
        *,
        overrides: RetentionOverrides,
        may_merge: bool,
        find_kept_start: FindKeptStart | None = None,
    ) -> None:
        self._parts = parts
        self._logs = logs
        self._metadata = metadata
        self._overrides = overrides
        self._may_merge = may_merge
        self._find_kept_start = find_kept_start
        self._large_compaction = asyncio.Lock()

    async def run(self, key: TaskKey) -> TaskOutcome:
        """Merges or compacts what is due.

        Raises:
            AquiferError: A rewrite failed, or compaction has been blocked for an hour. Nothing is lost.
        """
        tip = key.topic_id_partition
        assignment = self._parts.registry.leader(tip)
        if assignment is None:
            return TaskOutcome()
        if not self._may_be_due(assignment):
            return TaskOutcome(idle=_idle(assignment.work))
        attributes = {"leader_epoch": assignment.leader_epoch, "routine": True}
        with self._parts.telemetry.span("rewrite check", tip, attributes):
            try:
                return await self._run(assignment)
            except Exception:
                self._parts.telemetry.count("rewrite.errors", 1, tip.topic)
                raise

    async def survey(self, assignment: Assignment) -> tuple[Backlog, str]:
        """Returns a partition's backlog and its obstacle, without changing anything.

        Raises:
            AquiferError: The leader or metadata did not respond.
        """
        tip, config = assignment.topic_id_partition, assignment.config
        assert config.rewrite is not None
        limits = Limits.of(config.rewrite, effective_retention(config, self._overrides))
        log = await self._logs.describe(assignment)
        async with closing(listed_segments(self._metadata, tip)) as listing:
            listed = [segment async for segment in listing]
        now_ms = expiry_time_ms(self._parts.clock)
        kept_start = log_start = log.log_start_offset
        # The trash matters only if a segment has deleted records, which are below the log start.
        if self._find_kept_start and listed and listed[0].start_offset < log_start:
            kept_start = await self._find_kept_start(tip, log_start)
        backlog = await asyncio.to_thread(
            plan_rewrites,
            listed,
            log,
            limits,
            now_ms,
            may_merge=self._may_merge,
            kept_start_offset=kept_start,
        )
        obstacle = await self._obstacle(backlog)
        is_paused = backlog.due and config.expiration_paused
        return backlog, obstacle or (EXPIRATION_PAUSED_TEXT if is_paused else "")

    def _may_be_due(self, assignment: Assignment) -> bool:
        """Whether a rewrite may be due, judged from memory without listing the segments.

        The topic must have rewrites, and the partition a remote segment. If the last check found
        nothing due, one of the conditions in its `RewriteWait` must also be met.
        """
        work = assignment.work
        if (
            assignment.config.rewrite is None
            or work.copied_offset is None
            or work.copied_offset < 0
        ):
            return False
        wait, now_ms = work.rewrite_wait, expiry_time_ms(self._parts.clock)
        return (
            wait is None
            or wait.config != assignment.config
            or work.new_segments >= wait.new_segments
            or now_ms >= wait.until_ms
            # Records have been deleted since the last check, and a trim is allowed again.
            or (work.recorded_log_start > wait.log_start_offset and now_ms >= wait.trim_ms)
        )

    async def _run(self, assignment: Assignment) -> TaskOutcome:
        """Rolls back abandoned outputs, and runs the due rewrites unless an obstacle blocks them.

        If nothing is due, it records in a `RewriteWait` when to check again. Without one, the next
        run checks again. There is no wait while the leader has not released every copied offset,
        because the backlog omits the segments above the released offset. There is none either while
        the deletion of superseded data must be repeated.
        """
        work, now_ms = assignment.work, expiry_time_ms(self._parts.clock)
        new_segments, copied_offset = work.new_segments, work.copied_offset or 0
        work.rewrite_wait = None
        backlog, obstacle = await self.survey(assignment)
        for output in backlog.abandoned:
            await self._parts.replacer.roll_back(output)
        # Keeps the time at which an obstacle was first seen.
        work.rewrite_blocked_ms = (work.rewrite_blocked_ms or now_ms) if obstacle else None
        if obstacle:
            _check_not_stuck(assignment, backlog, obstacle, now_ms)
        elif backlog.due:
            outcome = await self._rewrite(backlog)
            if outcome.actions:
                await self._delete_superseded(backlog)
            return outcome
        elif backlog.log.released_offset > copied_offset and await self._delete_superseded(backlog):
            work.rewrite_wait = RewriteWait(
                config=assignment.config,
                new_segments=new_segments + backlog.copies_wanted,
                until_ms=min(backlog.due_ms, now_ms + _MAX_WAIT_MS),
                log_start_offset=backlog.log.log_start_offset,
                trim_ms=now_ms + trim_interval_ms(backlog.limits),
            )
        return TaskOutcome()

    async def _delete_superseded(self, backlog: Backlog) -> bool:
        """Deletes leftover segment data early, if the topic has a deadline for erasing values.

        A crash or a lost region can leave segment data without a manifest. That data may hold
        values that compaction has erased elsewhere, and storage's own sweep takes up to two days to
        delete it. Returns False if the deletion must be tried again.
        """
        tip = backlog.log.topic_id_partition
        return (
            not backlog.limits.has_erasure_deadline
            or await self._parts.replacer.delete_superseded(tip)
        )

    async def _rewrite(self, backlog: Backlog) -> TaskOutcome:
        """Runs the backlog's compaction if one is due, and otherwise its merges.

        A large compaction is deferred while another large one runs.
        """
        run, stretches = RewriteRun(self._parts, backlog), backlog.compaction
        if stretches:
            memory_lock: AbstractAsyncContextManager[None] = nullcontext()
            dirty_offsets = stretches[-1].stop - first_dirty_offset(stretches)
            if dirty_offsets > _LARGE_COMPACTION_OFFSETS:
                if self._large_compaction.locked():
                    return TaskOutcome(deferred=Deferral.COMPACTION_MEMORY)
                memory_lock = self._large_compaction
            async with memory_lock:
                await run.compact(stretches)
        else:
            await _merge(run, backlog)
        return TaskOutcome(actions=tuple(run.actions), more_work=bool(run.actions))

    async def _obstacle(self, backlog: Backlog) -> str:
        """Returns why the partition cannot be rewritten now, or an empty string if it can.

        If nothing is due, the only obstacle is a segment of another lineage, at which compaction
        stops.
        """
        if not backlog.due:
            if backlog.foreign is None:
                return ""
            return (
                f"offset {backlog.foreign} is in a segment with records that an earlier leader "
                "lost; delete the records up to its end"
            )
        obstacle = await self._parts.replacer.obstacle(
            backlog.log.topic_id_partition, compacts=bool(backlog.compaction)
        )
        if backlog.undeleted and not obstacle:
            return (
                f"{len(backlog.undeleted)} replaced or abandoned segments must be deleted first,"
                f" which expiration does {as_duration(backlog.limits.grace_ms)} after a rewrite"
            )
        return obstacle


def _idle(work: PartitionWork) -> Idle:
    """Returns the idle state of a task with nothing due, including when it must run again.

    A copy, a new log start or new settings activate the task earlier.
    """
    wait = work.rewrite_wait
    if wait is None:
        return Idle()
    has_new_start = work.recorded_log_start > wait.log_start_offset
    return Idle(until_ms=min(wait.until_ms, wait.trim_ms) if has_new_start else wait.until_ms)


async def _merge(run: RewriteRun, backlog: Backlog) -> None:
    """Runs the due merges, up to `_MERGES_PER_RUN` successful ones.

    A merge that fails because of its own inputs (a corrupt or missing segment, or a lost
    transaction marker) does not keep the others from running. The first such error is raised after
    the last merge, unless the limit ends the run first.
    """
    failures: list[AquiferError] = []
    for group in backlog.merges:
        try:
            await run.merge(group)
        except (CorruptDataError, RemoteResourceNotFoundError, PreconditionError) as error:
            is_unrelated_to_inputs = (
                isinstance(error, PreconditionError)
                and error.reason is not ErrorReason.OFFSET_CONSTRAINT
            )
            if is_unrelated_to_inputs:
                raise
            failures.append(error)
        if len(run.actions) == _MERGES_PER_RUN:
            return
    if failures:
        raise failures[0]


def _check_not_stuck(assignment: Assignment, backlog: Backlog, obstacle: str, now_ms: int) -> None:
    """Fails a run that has been blocked for too long, so that the operator sees it as a finding."""
    blocked_ms = now_ms - (assignment.work.rewrite_blocked_ms or now_ms)
    if blocked_ms > _STUCK_MS + backlog.limits.grace_ms:
        raise PreconditionError(
            f"blocked for {as_duration(blocked_ms)}: {obstacle}",
            reason=ErrorReason.INVALID_PARTITION_TRANSITION,
        )
