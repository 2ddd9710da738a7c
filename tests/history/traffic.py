"""All workloads of a run, as the faults see them."""

import asyncio

from fixtures.polling import eventually
from history.cluster import RECOVERY_S


class Traffic:
    def __init__(self, cluster, workloads):
        self._cluster = cluster
        self._workloads = workloads

    async def on_all(self, call):
        """Runs the blocking `call(workload)` for all workloads at once."""
        return await asyncio.gather(*(asyncio.to_thread(call, each) for each in self._workloads))

    async def until_progress(self):
        await self.on_all(lambda workload: workload.until_progress())

    async def on_every_disk(self):
        """Returns, by topic and partition, a value below which all replicas have what was acknowledged."""
        marks = {
            each.topic: [history.acknowledged_until() for history in each.histories]
            for each in self._workloads
        }
        await self._cluster.until_in_sync()
        return marks

    async def until_newer_records_are_tiered(self):
        """Waits until every partition has new records, and every tiered one has some of them in the store."""
        await self.until_progress()
        waiting = [
            (workload, number, history, history.acknowledged_until() - 1)
            for workload in self._workloads
            if workload.tiered
            for number, history in enumerate(workload.histories)
        ]

        async def tiered():
            ends = await self._cluster.tiered_until()
            behind = [
                f"{workload.topic}-{number}"
                for workload, number, history, mark in waiting
                if history.safe_until(mark, ends[workload.topic][number]) == mark
                and not workload.errors
            ]
            assert not behind, f"{behind} are not being tiered"
            return True

        await eventually(tiered, timeout_s=RECOVERY_S, interval_s=1)

    async def give_up_after(self, on_disk_until):
        """Allows the loss of what is neither tiered nor below those values. All brokers must be down."""
        ends = await eventually(self._cluster.tiered_until, timeout_s=RECOVERY_S)
        await self.on_all(lambda each: each.give_up(on_disk_until[each.topic], ends[each.topic]))
