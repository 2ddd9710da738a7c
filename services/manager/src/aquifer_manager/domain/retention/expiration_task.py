"""Deletes expired remote segments of a partition that a broker leads (Kafka's RLMExpirationTask).

`assignment.work` is the manager's in-memory state of the partition. A task whose outcome has an
`Idle` does not run again until the log's layout changes or another of those conditions ends.
"""

from dataclasses import replace

from aquifer_core.errors import RemoteResourceNotFoundError, StaleLeaderEpochError
from aquifer_core.ports import (
    Clock,
    RemoteLogMetadataManager,
    RetentionCandidate,
    RetentionPlan,
    RetentionPolicy,
    RetentionReason,
)
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.remote_log.partition_role import TopicConfig
from aquifer_core.runtime.checked_clock import expiry_time_ms

from aquifer_manager.domain.copy.segment_copy import SegmentCopy
from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.leader_log import LeaderLogs
from aquifer_manager.domain.partitions.offset_constraints import TierOffsets, check_offsets
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.partitions.summaries import SummaryLookup
from aquifer_manager.domain.partitions.topic_config import (
    EffectiveRetention,
    RetentionOverrides,
    effective_retention,
)
from aquifer_manager.domain.ports import Telemetry
from aquifer_manager.domain.retention.expiration_run import ExpirationRun
from aquifer_manager.domain.retention.idle_partitions import idle_of, idle_plan_of, is_still_empty
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion
from aquifer_manager.domain.rewrite.successors import Successors
from aquifer_manager.domain.scheduling.tasks import (
    ActionKind,
    Idle,
    TaskAction,
    TaskKey,
    TaskOutcome,
)

_EMPTY_PLAN = RetentionPlan(candidates=(), new_log_start_offset=None, remote_bytes=0)


class ExpirationTask:
    """Plans retention in metadata, advances the log start, then deletes the segments.

    A segment that cannot be deleted stays DELETE_SEGMENT_STARTED, is counted, and is chosen again
    by the next run; the others continue. An unfinished copy is deleted at the age of
    `copy_abandoned_after_ms`. The task is queued again after `segments_per_run`.
    """

    def __init__(
        self,
        registry: Registry,
        logs: LeaderLogs,
        metadata: RemoteLogMetadataManager,
        deletion: SegmentDeletion,
        copies: SegmentCopy,
        *,
        summaries: SummaryLookup,
        successors: Successors,
        clock: Clock,
        telemetry: Telemetry,
        overrides: RetentionOverrides,
        copy_abandoned_after_ms: int,
        segments_per_run: int = 1000,
    ) -> None:
        self._registry = registry
        self._logs = logs
        self._metadata = metadata
        self._deletion = deletion
        self._copies = copies
        self._summaries = summaries
        self._successors = successors
        self._clock = clock
        self._telemetry = telemetry
        self._overrides = overrides
        self.copy_abandoned_after_ms = copy_abandoned_after_ms
        self._segments_per_run = segments_per_run

    async def run(self, key: TaskKey) -> TaskOutcome:
        """Deletes the segments that have expired.

        Raises:
            AquiferError: a step failed, or some segments could not be deleted; the next run continues.
        """
        assignment = self._registry.leader(key.topic_id_partition)
        if assignment is None:
            return TaskOutcome()
        tip = key.topic_id_partition
        attributes = {"leader_epoch": assignment.leader_epoch, "routine": True}
        with self._telemetry.span("expire check", tip, attributes):
            try:
                return await self._run(assignment)
            except StaleLeaderEpochError as error:
                self._logs.fence(assignment, error)
                raise

    async def dry_run(self, key: TaskKey) -> TaskOutcome:
        """What a run would delete now, and why; changes nothing.

        Raises:
            RemoteResourceNotFoundError: the partition's leader is not registered here.
        """
        tip = key.topic_id_partition
        assignment = self._registry.leader(tip)
        if assignment is None:
            raise RemoteResourceNotFoundError(
                f"the leader of {tip} is not registered with this manager"
            )
        log = await self._logs.describe(assignment)
        plan = await self.plan(assignment, log)
        return TaskOutcome(actions=tuple(_action(candidate) for candidate in plan.candidates))

    async def _run(self, assignment: Assignment) -> TaskOutcome:
        """Records the leader's log start, plans retention, and deletes what the plan has chosen."""
        if assignment.config.remote_log_copy_disable:
            # There is no copy task to resolve unfinished copies, and they would block retention.
            await self._copies.settle(assignment.work, assignment.broker_id)
        log = await self._logs.prepare(assignment)
        await self._logs.record_log_start(assignment, log.log_start_offset)
        if assignment.config.expiration_paused:
            # Nothing is deleted. The task goes idle, unless a copy is still unresolved.
            return TaskOutcome(
                idle=None if assignment.work.in_progress else Idle(layout=log.layout)
            )
        plan = await self._due_plan(assignment, log)
        if not plan.candidates:
            return TaskOutcome(idle=idle_of(assignment.work.idle_plan, log))
        tip = assignment.topic_id_partition
        with self._telemetry.span("expire", tip, {"leader_epoch": assignment.leader_epoch}):
            return await self._expire(assignment, log, plan)

    async def _expire(
        self, assignment: Assignment, log: LogDescription, plan: RetentionPlan
    ) -> TaskOutcome:
        """Raises the log start, and deletes up to `segments_per_run` of the plan's segments.

        The first failure is raised, unless the run has made progress and more segments are waiting.
        """
        await self._raise_log_start(assignment, log, plan)
        log_start_offset = max(log.log_start_offset, plan.new_log_start_offset or 0)
        # A replaced segment is refused, with an error, if the store lacks its replacement.
        deletable, refusals = await self._successors.deletable(plan.candidates, log_start_offset)
        # Recent failures go last, so that they cannot starve other deletions.
        ordered = sorted(
            deletable, key=lambda candidate: self._deletion.last_failure_ms(candidate.metadata)
        )
        batch = ordered[: self._segments_per_run]
        run = ExpirationRun(assignment, self._deletion, self._telemetry, self._registry.is_current)
        await run.delete(batch)
        actions, failures = list(map(_action, run.deleted)), run.failures + refusals
        has_more = len(ordered) > len(batch)
        if failures and not (has_more and actions):
            raise failures[0]
        return TaskOutcome(actions=tuple(actions), more_work=has_more)

    def retention(self, config: TopicConfig) -> EffectiveRetention:
        """A topic's effective remote retention."""
        return effective_retention(config, self._overrides)

    async def plan(self, assignment: Assignment, log: LogDescription) -> RetentionPlan:
        """What retention would delete now, given the leader's log; changes nothing.

        Raises:
            AquiferError: metadata did not respond.
        """
        return await self._plan(assignment, log, self._policy(assignment, log))

    async def _due_plan(self, assignment: Assignment, log: LogDescription) -> RetentionPlan:
        """Returns the retention plan for a run, without asking metadata for one that is certainly empty.

        A plan is certainly empty if the partition's summary has no segments, or if the inputs of
        the last empty plan (`work.idle_plan`) are unchanged. Neither shortcut applies while a copy
        is in progress.
        """
        work, policy = assignment.work, self._policy(assignment, log)
        # The last empty plan is cleared, and is set again below if the plan is still empty.
        idle_plan, work.idle_plan = work.idle_plan, None
        tip = assignment.topic_id_partition
        # A summary has the partition's totals from metadata. If one without segments was read at
        # the start of the leader epoch, it is reused once, unless a segment has been copied since.
        cached_summary, work.empty_summary = work.empty_summary, None
        if cached_summary is not None and log.highest_remote_offset >= 0:
            cached_summary = None
        summary = (
            None if policy.in_progress else cached_summary or await self._summaries.summary(tip)
        )
        if summary is None:  # A copy is in progress, or the metadata plugin has no summaries.
            return await self._plan(assignment, log, policy)
        if idle_plan and is_still_empty(
            idle_plan, log, policy, summary, expiry_time_ms(self._clock)
        ):
            work.idle_plan = idle_plan
            return _EMPTY_PLAN
        plan = _EMPTY_PLAN if not summary.segments else await self._plan(assignment, log, policy)
        work.idle_plan = idle_plan_of(log, policy, plan, summary)
        return plan

    def _policy(self, assignment: Assignment, log: LogDescription) -> RetentionPolicy:
        retention = self.retention(assignment.config)
        return RetentionPolicy(
            retention_ms=retention.retention_ms,
            retention_bytes=retention.retention_bytes,
            log_start_offset=log.log_start_offset,
            log_end_offset=log.log_end_offset,
            local_only_bytes=assignment.work.local_only_bytes(log),
            in_progress=frozenset(assignment.work.in_progress),
            copy_abandoned_after_ms=self.copy_abandoned_after_ms,
        )

    async def _plan(
        self, assignment: Assignment, log: LogDescription, policy: RetentionPolicy
    ) -> RetentionPlan:
        """Asks metadata which segments retention would delete under `policy`.

        Size retention counts the local-only bytes too. If those may include segments that are
        already remote, the plan is made again without them.
        """
        tip, now_ms = assignment.topic_id_partition, expiry_time_ms(self._clock)
        plan = await self._metadata.list_retention_candidates(tip, log.lineage(), policy, now_ms)
        if not policy.local_only_bytes or not _deletes_by_size(plan):
            return plan
        highest_end = await self._logs.highest_remote_end(assignment)
        if assignment.work.knows_all_copies(log, highest_end):
            return plan
        # Another manager is copying, so its latest segments may also have been counted as
        # local-only.
        policy = replace(policy, local_only_bytes=0)
        return await self._metadata.list_retention_candidates(tip, log.lineage(), policy, now_ms)

    async def _raise_log_start(
        self, assignment: Assignment, log: LogDescription, plan: RetentionPlan
    ) -> None:
        """Raises the log start before any deletion, so that no reader is directed to an expiring segment."""
        work = assignment.work
        highest = -1 if work.copied_offset is None else work.copied_offset
        offsets = TierOffsets.of(log, highest)
        check_offsets(offsets, work, "before_delete")
        new_start = plan.new_log_start_offset
        if new_start is None or new_start <= log.log_start_offset:
            return
        check_offsets(offsets.starting_at(new_start), work, "after_delete")
        await self._logs.expire_below(assignment, new_start)


def _deletes_by_size(plan: RetentionPlan) -> bool:
    return any(candidate.reason is RetentionReason.RETENTION_SIZE for candidate in plan.candidates)


def _action(candidate: RetentionCandidate) -> TaskAction:
    return TaskAction(
        segment=candidate.metadata, action=ActionKind.DELETED, reason=candidate.reason.value
    )
