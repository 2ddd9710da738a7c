"""Tracks partitions with nothing to expire, and until when that holds.

Most expiration runs find nothing. That can only change with the partition's metadata version, the leader's
lineage or log start, the topic's retention, the bytes not yet copied, or the oldest segment's age. Until then
the retention query is skipped, and the task is idle.
"""

from aquifer_core.capabilities.partition_summary import PartitionSummary
from aquifer_core.ports import RetentionPlan, RetentionPolicy
from aquifer_core.remote_log.local_log import LogDescription

from aquifer_manager.domain.partitions.state import IdlePlan
from aquifer_manager.domain.scheduling.tasks import Idle


def idle_plan_of(
    log: LogDescription, policy: RetentionPolicy, plan: RetentionPlan, summary: PartitionSummary
) -> IdlePlan | None:
    """Returns the inputs of an empty retention plan, so that later runs can skip planning.

    Returns None if the plan is not empty, or could change without a change of these inputs.
    `summary` must have been read before the plan was made.
    """
    if (
        plan.candidates
        or plan.new_log_start_offset is not None
        # An unfinished copy can become abandoned with time alone.
        or summary.unfinished_segments
        # A segment beyond the log's end may start to count as the log grows.
        or summary.highest_end_offset >= log.log_end_offset
    ):
        return None
    expires = summary.segments > 0 and policy.retention_ms >= 0
    return IdlePlan(
        version=summary.version,
        lineage=log.leader_epochs,
        log_start_offset=log.log_start_offset,
        log_end_offset=log.log_end_offset,
        retention_ms=policy.retention_ms,
        retention_bytes=policy.retention_bytes,
        remote_bytes=plan.remote_bytes,
        until_ms=summary.oldest_timestamp_ms + policy.retention_ms if expires else None,
    )


def is_still_empty(
    idle_plan: IdlePlan,
    log: LogDescription,
    policy: RetentionPolicy,
    summary: PartitionSummary,
    now_ms: int,
) -> bool:
    """Returns whether the inputs of an empty plan still hold, so that there is nothing to delete."""
    return (
        idle_plan.version == summary.version
        and (idle_plan.until_ms is None or now_ms < idle_plan.until_ms)
        and idle_plan.lineage == log.leader_epochs
        and idle_plan.log_start_offset == log.log_start_offset
        and idle_plan.log_end_offset <= log.log_end_offset
        and idle_plan.retention_ms == policy.retention_ms
        and idle_plan.retention_bytes == policy.retention_bytes
        and _is_within_size(policy, idle_plan.remote_bytes)
    )


def idle_of(idle_plan: IdlePlan | None, log: LogDescription) -> Idle | None:
    """Returns the conditions under which expiration need not run, or None if it must keep running.

    The task stays idle until the log's layout changes, the local bytes exceed what the size limit
    leaves for them, or the oldest segment expires.
    """
    if idle_plan is None:
        return None
    is_limited = idle_plan.retention_bytes >= 0 and idle_plan.remote_bytes > 0
    return Idle(
        layout=log.layout,
        max_local_only_bytes=(
            idle_plan.retention_bytes - idle_plan.remote_bytes if is_limited else None
        ),
        # A segment expires once it is older than the limit.
        until_ms=None if idle_plan.until_ms is None else idle_plan.until_ms + 1,
    )


def _is_within_size(policy: RetentionPolicy, remote_bytes: int) -> bool:
    return policy.retention_bytes < 0 or (
        policy.local_only_bytes + remote_bytes <= policy.retention_bytes
    )
