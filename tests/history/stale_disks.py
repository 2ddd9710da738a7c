"""Faults that bring back an older disk. The second is a disaster: some loss is inevitable."""

import asyncio
import shutil
from contextlib import asynccontextmanager

from history.cluster import BROKER_IDS


async def restore_one_disk(cluster, broker_id, duration_s):
    """The snapshot is of a stopped broker, so it claims a clean shutdown. Nothing may be lost."""
    broker = cluster.broker(broker_id)
    await broker.stop()
    await _take_snapshot(cluster, broker_id)
    await broker.start()
    await asyncio.sleep(duration_s)
    await broker.stop()
    _put_back(cluster, broker_id)
    await broker.start()


async def elect_unclean(cluster, broker_id, _):
    """The given broker is elected while it is behind. The others then return with their longer logs."""
    async with _disaster(cluster, await _leave_behind(cluster, broker_id)):
        await cluster.start_brokers(broker_id)
        await cluster.until(lambda now: any(each.alive for each in now.brokers))
        await cluster.elect_unclean()
        snapshot = await cluster.metadata.snapshot()
        if leaderless := [
            f"{topic.name}-{number}"
            for topic in snapshot.topics
            for number, partition in enumerate(topic.partitions)
            if partition.leader is None and broker_id in partition.replicas
        ]:
            cluster.report("unclean election refused", leaderless)
        await cluster.start_brokers(*_others(broker_id))


@asynccontextmanager
async def _disaster(cluster, on_disk_until):
    """Lets the store get ahead of the disks that will survive, and kills all brokers. The block starts them."""
    traffic = cluster.traffic
    await traffic.until_newer_records_are_tiered()
    await traffic.on_all(lambda workload: workload.stop_readers())
    await asyncio.gather(*(cluster.kill(f"broker-{each}") for each in BROKER_IDS))
    await cluster.fence(*BROKER_IDS)
    await traffic.give_up_after(on_disk_until)
    yield
    await traffic.on_all(lambda workload: workload.resume(cluster.bootstrap))


async def _leave_behind(cluster, broker_id):
    on_disk_until = await cluster.traffic.on_every_disk()
    await cluster.leave_behind(broker_id)
    return on_disk_until


def _others(broker_id):
    return [each for each in BROKER_IDS if each != broker_id]


async def _take_snapshot(cluster, broker_id):
    disk = cluster.log_dir(broker_id)
    snapshot = disk.with_suffix(".snapshot")

    await asyncio.to_thread(shutil.copytree, disk, snapshot)


def _put_back(cluster, broker_id):
    disk = cluster.log_dir(broker_id)
    shutil.rmtree(disk)
    disk.with_suffix(".snapshot").rename(disk)
