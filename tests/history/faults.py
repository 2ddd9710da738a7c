"""Crashes and network faults.

Every fault is `async fault(cluster, broker_id, duration_s)` and undoes itself before it returns.
"""

import asyncio
import shutil
import signal
from typing import Any, NamedTuple

from history.cluster import BROKER_IDS


class Injection(NamedTuple):
    fault: Any
    broker_id: int
    duration_s: float = 6.0
    delay_s: float = 0.0

    def __str__(self):
        return f"{self.fault.__name__}({self.broker_id}, {self.duration_s:.1f} s)"

    async def run(self, cluster):
        await asyncio.sleep(self.delay_s)
        await self.fault(cluster, self.broker_id, self.duration_s)


async def kill(cluster, broker_id, _):
    await cluster.kill(f"broker-{broker_id}")
    await cluster.broker(broker_id).start()


async def kill_all_and_wipe_one(cluster, broker_id, _):
    """The wiped broker returns first, and is the only live one until it has reported that it lacks its logs."""
    others = [each for each in BROKER_IDS if each != broker_id]
    await asyncio.gather(*(cluster.kill(f"broker-{each}") for each in BROKER_IDS))
    shutil.rmtree(cluster.log_dir(broker_id))
    await cluster.fence(*others)
    await cluster.fence(broker_id)
    await cluster.broker(broker_id).start()

    def has_reported(snapshot):
        live = [each.broker_id for each in snapshot.brokers if each.alive]
        return live == [broker_id] and all(
            broker_id in each.missing_replicas
            for topic in snapshot.topics
            for each in topic.partitions
            if broker_id in each.directories and each.leader < 0
        )

    await cluster.until(has_reported)
    await cluster.start_brokers(*others)


async def fence(cluster, broker_id, _):
    await cluster.fence(broker_id)


async def pause(cluster, broker_id, duration_s):
    cluster.broker(broker_id).signal(signal.SIGSTOP)
    try:
        await asyncio.sleep(duration_s)
    finally:
        cluster.broker(broker_id).signal(signal.SIGCONT)


async def cut_followers(cluster, broker_id, duration_s):
    link = cluster.replication_links[broker_id]
    await link.refuse()
    await asyncio.sleep(duration_s)
    link.resume()


async def stall_metadata_link(cluster, broker_id, duration_s):
    """Requests sent meanwhile arrive late."""
    link = cluster.metadata_links[broker_id]
    link.pause()
    await asyncio.sleep(duration_s)
    link.resume()


async def cut_from_storage(cluster, broker_id, duration_s):
    """If it lasts, the broker withdraws."""
    link = cluster.storage_links[broker_id]
    await link.refuse()
    await asyncio.sleep(duration_s)
    link.resume()


async def isolate(cluster, broker_id, duration_s):
    await asyncio.gather(
        cut_followers(cluster, broker_id, duration_s),
        stall_metadata_link(cluster, broker_id, duration_s),
    )
