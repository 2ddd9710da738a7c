"""Faults of the batch coordinators, of which a run has two.

Each fault hits the owner of the next shard. Nothing may be lost.
"""

import asyncio

from fixtures.polling import eventually
from history.cluster import RECOVERY_S


async def kill_coordinator(cluster, _, duration_s):
    owner = await _owner(cluster, await cluster.next_shard())
    await cluster.kill(owner)
    await asyncio.sleep(duration_s)
    await cluster.supervisor.child(owner).start()


async def split_coordinators(cluster, _, duration_s):
    """Two are alive: the owner reaches brokers and the bucket, but cannot learn that it was
    replaced. Its writes arrive late.
    """
    name = await _owner(cluster, shard := await cluster.next_shard())
    link = cluster.journal_links[name]
    link.pause()
    try:
        await _owner(cluster, shard, other_than=name)
        await asyncio.sleep(duration_s / 2)
    finally:
        link.resume()


async def _owner(cluster, shard, other_than=None):
    async def found():
        name = await cluster.active_coordinator(shard)
        return name != other_than and name

    return await eventually(found, timeout_s=RECOVERY_S, interval_s=0.3)
