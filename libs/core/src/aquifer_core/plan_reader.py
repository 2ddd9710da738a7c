"""Reads the records that a fetch plan names, for the manager's `Fetch` and for a broker's direct reads."""

from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass, replace

from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_core.remote_log.lineage import batches_until, readable_until
from aquifer_core.runtime.streams import closing


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanReader:
    """Reads plans for one fetch. Each plan must name a segment, and the storage manager's errors pass through."""

    storage: RemoteStorageManager
    lineage: Sequence[LeaderEpochEntry]
    min_one_batch: bool

    async def records(self, plan: FetchPlan) -> AsyncGenerator[bytes | memoryview]:
        """Yields the plan's batches in pieces, without those that an unclean election gave up."""
        assert plan.segment is not None
        last_offset = readable_until(plan.segment, self.lineage, plan.fetch_offset)
        stream = self.storage.fetch_records(
            plan.segment,
            plan.fetch_offset,
            plan.max_bytes,
            min_one_batch=self.min_one_batch,
            next_segment=plan.next_segment,
        )
        is_whole = last_offset == plan.segment.end_offset
        readable = stream if is_whole else batches_until(stream, last_offset)
        async with closing(stream), closing(readable):
            async for piece in readable:
                yield piece

    async def offset_after_gap(self, plan: FetchPlan) -> int | None:
        """Returns the offset at which to continue after `records` has yielded nothing for a plan.

        An empty read has two possible causes. If the segment has no batch left, the result is the
        offset after the segment's readable part. If the next batch is larger than the plan's
        `max_bytes`, nothing may be skipped, and the result is None.
        """
        assert plan.segment is not None
        if not self.min_one_batch:
            # Read again with `min_one_batch`, which yields the next batch whatever its size.
            probe = replace(self, min_one_batch=True).records(replace(plan, max_bytes=1))
            if [piece async for piece in probe]:
                return None
        return readable_until(plan.segment, self.lineage, plan.fetch_offset) + 1
