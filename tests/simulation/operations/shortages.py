"""Disks that fill up, and processes that run out of files."""

import asyncio
from functools import partial

from simulation.machine import limits
from simulation.machine.world import world
from simulation.model import rules
from simulation.operations.events import victim
from simulation.operations.registry import side_event

CROWDED = {"one_disk": slice(1), "spare_disk": slice(2, 3), "all_disks": slice(3)}
"""The brokers whose disks the events `crowd_NAME` fill to 92 %, until `end_shortages`."""
_SPARE_FILES = 16


def until_recovery(site, shortage, values):
    """The operator ends a shortage after the round, and restarts the broker if it has taken its log
    directory offline.
    """
    cluster = site.cluster
    shortage.update({cluster.hosts[name]: value for name, value in values.items()})

    async def repair():
        shortage.clear()
        limits.refusals.clear()
        await cluster.stop(*filter(cluster.has_failed_disk, values))

    site.repairs.append(repair)


@side_event
async def fill_disk(site):
    """A broker and the manager can write nothing."""
    until_recovery(site, limits.free_shares, dict.fromkeys((victim(site), "manager"), 0))
    await asyncio.sleep(world.chance.choice([0, 11]))


@side_event
async def run_out_of_files(site):
    """The manager can open no file, and a broker hardly any."""
    name = victim(site)
    count = len(limits.open_files(site.cluster.processes.get(name))) + world.chance.randint(0, 2)
    until_recovery(site, limits.file_limits, {name: count, "manager": 0})
    await asyncio.sleep(world.chance.choice([0, 4]))


async def _crowd(brokers, site):
    limits.free_shares.update({site.cluster.hosts[e]: 0.08 for e in site.cluster.disks[brokers]})
    await asyncio.sleep(11)


for _name, _brokers in CROWDED.items():
    side_event(partial(_crowd, _brokers), f"crowd_{_name}")


@side_event
async def limit_files(site):
    """Until `end_shortages`, each broker has enough files for a replica of every partition, and
    some more. None may run out.
    """
    cluster = site.cluster
    count = sum(len(life.log.topic.partitions) for life in site.lives) + _SPARE_FILES
    limits.file_limits.update({cluster.hosts[name]: count for name in cluster.disks})

    async def watch():
        while not any(limits.refusals.values()):
            await asyncio.sleep(0.5)
        paths = max(limits.refusals.values(), key=len)
        site.report(rules.Problem(rules.RECORDS, rules.OUT_OF_FILES, detail=str(paths)))
        limits.file_limits.clear()
        await cluster.stop(*filter(cluster.has_failed_disk, cluster.disks))
        await cluster.start(*cluster.disks)

    site.watchers.append(asyncio.create_task(watch()))


@side_event
async def end_shortages(_site):
    limits.free_shares.clear()
    limits.file_limits.clear()
