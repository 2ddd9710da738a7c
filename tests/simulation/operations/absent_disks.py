"""Brokers that run without their disks until the round's recovery.

The disks are unharmed, so none of their records may be lost.
"""

import shutil

from simulation.machine.world import world
from simulation.operations.events import victim
from simulation.operations.registry import side_event


@side_event
async def unmount_disk(site):
    """A broker restarts before its disk is mounted."""
    await _run_without_disk(site, victim(site))


@side_event
async def start_twin(site):
    """A second machine, whose file was copied with its `node.id`, starts while the broker is down."""
    await _run_without_disk(site, victim(site), is_twin=True)


async def _run_without_disk(site, name, *, is_twin=False):
    cluster, own_host = site.cluster, site.cluster.hosts[name]
    if name not in cluster.disks or name in cluster.stand_ins:
        return
    if world.chance.random() < 0.5:
        await cluster.stop(name)
    cluster.kill(name)
    world.note(f"{name} starts on an empty directory")
    stand_in = cluster.stand_ins[name] = cluster.folder(f"stand-in-{name}")
    if is_twin:
        cluster.hosts[name] = own_host.replace(".0.", ".9.", 1)

    async def repair():
        await cluster.stop(name)
        with site.harming_disks():  # A partition may have begun there.
            shutil.rmtree(stand_in, ignore_errors=True)
        del cluster.stand_ins[name]
        cluster.hosts[name] = own_host

    site.repairs.append(repair)
    await cluster.start(name, patience_s=15)
