"""Tracks partitions with nothing to expire, and until when that holds.

Most expiration runs find nothing. That can only change with the partition's metadata version, the leader's
lineage or log start, the topic's retention, the bytes not yet copied, or the oldest segment's age. Until then
the retention query is skipped. Versions of many partitions are checked in one request per interval.
"""

from dataclasses import replace

from aquifer_core.capabilities.partition_summary import PartitionSummary
from aquifer_core.ports import Clock, RetentionPlan, RetentionPolicy
from aquifer_core.remote_log.local_log import LogDescription
from aquifer_core.runtime.checked_clock import expiry_time_ms

from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.partitions.state import IdlePlan, PartitionWork
from aquifer_manager.domain.partitions.summaries import SummaryLookup


class IdlePartitions:
    """Caches empty retention plans in the partition state, and revalidates them."""

    def __init__(
        self, registry: Registry, summaries: SummaryLookup, *, clock: Clock, confirmed_for_s: float
    ) -> None:
        """A cached plan is trusted for `confirmed_for_s` after metadata last confirmed the partition's version."""
        self._registry = registry
        self._summaries = summaries
        self._clock = clock
        self._confirmed_for_s = confirmed_for_s

    def is_idle(self, work: PartitionWork, log: LogDescription, policy: RetentionPolicy) -> bool:
        """Whether there is certainly nothing to delete now."""
        idle_plan = work.idle_plan
        if idle_plan is None or policy.in_progress:
            return False
        return (
            self._clock.monotonic_s() - idle_plan.confirmed_s <= self._confirmed_for_s
            and (idle_plan.until_ms is None or expiry_time_ms(self._clock) < idle_plan.until_ms)
            and idle_plan.lineage == log.leader_epochs
            and idle_plan.log_start_offset == log.log_start_offset
            and idle_plan.log_end_offset <= log.log_end_offset
            and idle_plan.retention_ms == policy.retention_ms
            and idle_plan.retention_bytes == policy.retention_bytes
            and _is_within_size(policy, idle_plan.remote_bytes)
        )

    async def summary(
        self, work: PartitionWork, policy: RetentionPolicy
    ) -> PartitionSummary | None:
        """The partition's summary, which must be read before planning; None if it is not usable."""
        work.idle_plan = None
        if policy.in_progress:
            return None
        return await self._summaries.summary(work.topic_id_partition)

    def note(
        self,
        work: PartitionWork,
        log: LogDescription,
        policy: RetentionPolicy,
        plan: RetentionPlan,
        summary: PartitionSummary,
    ) -> None:
        """Records a plan made after the summary was read."""
        if (
            plan.candidates
            or plan.new_log_start_offset is not None
            or summary.unfinished_segments
            or summary.highest_end_offset >= log.log_end_offset
        ):
            return
        expires = summary.segments > 0 and policy.retention_ms >= 0
        work.idle_plan = IdlePlan(
            version=summary.version,
            confirmed_s=self._clock.monotonic_s(),
            lineage=log.leader_epochs,
            log_start_offset=log.log_start_offset,
            log_end_offset=log.log_end_offset,
            retention_ms=policy.retention_ms,
            retention_bytes=policy.retention_bytes,
            remote_bytes=plan.remote_bytes,
            until_ms=summary.oldest_timestamp_ms + policy.retention_ms if expires else None,
        )

    async def confirm(self) -> None:
        """Recheck versions in metadata; the next run examines partitions that changed.

        Raises:
            AquiferError: metadata did not respond. Unconfirmed versions eventually expire.
        """
        idle = {
            partition.topic_id_partition: (partition.work, partition.work.idle_plan)
            for partition in self._registry.partitions()
            if partition.work.idle_plan is not None
        }
        asked_s = self._clock.monotonic_s()
        known = {tip: plan.version for tip, (_, plan) in idle.items() if plan is not None}
        changed = await self._summaries.changed(known)
        for tip, (work, plan) in idle.items():
            if plan is None or work.idle_plan is not plan:
                continue
            work.idle_plan = None if tip in changed else replace(plan, confirmed_s=asked_s)


def _is_within_size(policy: RetentionPolicy, remote_bytes: int) -> bool:
    return policy.retention_bytes < 0 or (
        policy.local_only_bytes + remote_bytes <= policy.retention_bytes
    )
