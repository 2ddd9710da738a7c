"""Copies rolled segments of a partition that a broker leads (Kafka's RLMCopyTask)."""

from dataclasses import replace

from aquifer_core.errors import StaleLeaderEpochError
from aquifer_core.ports import Clock
from aquifer_core.remote_log.local_log import LogDescription, RolledSegment

from aquifer_manager.domain.copy.candidates import first_offset_to_copy, select_candidates
from aquifer_manager.domain.copy.rate_limits import CopyRateLimits
from aquifer_manager.domain.copy.run import CopyParts, CopyRun
from aquifer_manager.domain.copy.segment_copy import SegmentCopy
from aquifer_manager.domain.copy.upload_slots import UploadSlots
from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.leader_log import LeaderLogs
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.ports import Telemetry
from aquifer_manager.domain.scheduling.tasks import Deferral, Idle, TaskKey, TaskOutcome, TaskType


class CopyTask:
    """Copies a few segments per run, concurrently and oldest first. The first failure ends the run.

    A copy in progress completes when leadership moves; metadata's fence decides whether it counts.
    """

    def __init__(
        self,
        registry: Registry,
        logs: LeaderLogs,
        copies: SegmentCopy,
        limits: CopyRateLimits,
        *,
        uploads: UploadSlots,
        clock: Clock,
        telemetry: Telemetry,
        segments_per_run: int = 16,
        segments_at_once: int = 3,
    ) -> None:
        """A run uploads up to `segments_at_once` segments concurrently, and is queued again after
        `segments_per_run`.
        """
        self._registry = registry
        self._logs = logs
        self._copies = copies
        self._uploads = uploads
        self._telemetry = telemetry
        self._segments_per_run = segments_per_run
        self._parts = CopyParts(
            registry=registry,
            logs=logs,
            copies=copies,
            limits=limits,
            uploads=uploads,
            clock=clock,
            telemetry=telemetry,
            at_once=segments_at_once,
        )

    async def run(self, key: TaskKey) -> TaskOutcome:
        """Run once; deferred if the broker has no free slot or the quota is exhausted.

        Raises:
            AquiferError: nothing is lost; the next run resumes from metadata.
        """
        assignment = self._registry.leader(key.topic_id_partition)
        if assignment is None:
            return TaskOutcome()
        with self._uploads.run_at(assignment.address, key) as may_run:
            if not may_run:
                return TaskOutcome(deferred=Deferral.BROKER_SLOTS)
            return await self._traced(assignment)

    async def _traced(self, assignment: Assignment) -> TaskOutcome:
        """Runs the task in a span, and counts errors. A stale leader epoch stops the leader's tasks."""
        tip = assignment.topic_id_partition
        attributes = {"leader_epoch": assignment.leader_epoch, "routine": True}
        with self._telemetry.span("copy check", tip, attributes):
            try:
                return await self._run(assignment)
            except StaleLeaderEpochError as error:
                self._telemetry.count("copy.errors", 1, tip.topic)
                self._logs.fence(assignment, error)
                raise
            except Exception:
                self._telemetry.count("copy.errors", 1, tip.topic)
                raise

    async def _run(self, assignment: Assignment) -> TaskOutcome:
        """Resolves earlier copies, and then copies the next rolled segments that are not remote.

        It asks for one segment more than a run copies, to learn whether work remains. With nothing
        to copy or to wait for, the task goes idle until the log's `layout` changes. The layout is a
        hash of the log's segments and role, so rolling a segment changes it.
        """
        await self._settle(assignment)
        log = await self._logs.prepare(assignment, max_segments=self._segments_per_run + 1)
        if assignment.work.failed:
            # At the start of a leader epoch, `prepare` adds the copies that other managers abandoned.
            await self._settle(assignment)
        copied_offset = assignment.work.copied_offset
        if copied_offset is None:
            # Leadership changed during the lookup; the next run starts over.
            return TaskOutcome(more_work=True)
        from_offset = first_offset_to_copy(copied_offset, log.kept_start_offset)
        if from_offset > copied_offset + 1:
            # The records after the remote data have been deleted. `prepare` has listed segments
            # from there on, so the log is described again from the first offset that is kept.
            log = await self._logs.describe(
                assignment,
                segments_from_offset=from_offset,
                max_segments=self._segments_per_run + 1,
            )
        candidates = select_candidates(log.segments, from_offset, log.last_stable_offset)
        if not candidates:
            outcome = await self._copy_all(assignment, log, candidates)
            # A rolled segment may be waiting for the last stable offset to pass it. That would not
            # change the layout and wake the task, so the task must not go idle.
            is_waiting = any(segment.end_offset >= from_offset for segment in log.segments)
            if is_waiting or assignment.work.in_progress:
                return outcome
            return replace(outcome, idle=Idle(layout=log.layout))
        tip = assignment.topic_id_partition
        with self._telemetry.span("copy", tip, {"leader_epoch": assignment.leader_epoch}):
            return await self._copy_all(assignment, log, candidates)

    async def _settle(self, assignment: Assignment) -> None:
        """Commits or rolls back the copies that earlier runs left unresolved.

        The expiration and rewrite tasks are woken here. They are normally woken by the copies that
        a run reports in its outcome, but these copies are not reported there.
        """
        work = assignment.work
        if work.uncommitted or work.failed:
            await self._copies.settle(work, assignment.broker_id)
            for kind in (TaskType.EXPIRATION, TaskType.REWRITE):
                self._logs.activate(TaskKey(assignment.topic_id_partition, kind))

    async def _copy_all(
        self, assignment: Assignment, log: LogDescription, candidates: list[RolledSegment]
    ) -> TaskOutcome:
        """Copies the first `segments_per_run` candidates, and says in the outcome whether more remain."""
        run = CopyRun(self._parts, assignment, log)
        try:
            outcome = await run.copy(candidates[: self._segments_per_run])
        finally:
            self._logs.update_index(assignment, log)
        has_more = len(candidates) > self._segments_per_run and outcome.deferred is None
        return replace(outcome, more_work=has_more and self._registry.is_current(assignment))
