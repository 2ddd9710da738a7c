"""Disks that return to a snapshot, and clocks that are wrong."""

import asyncio
from functools import partial

from simulation.life import Life, for_each
from simulation.machine import disks
from simulation.machine.database import DATABASE_HOST
from simulation.machine.world import world
from simulation.model.policy import HOUR_S
from simulation.operations.events import victim
from simulation.operations.registry import side_event

_SKEW_S = 9 * 24 * HOUR_S
"""More than the default retention of records, offsets and transactional ids."""
WRONG_CLOCKS = {
    f"{role}_clock_{direction}": (role, skew_s)
    for direction, skew_s in (("ahead", _SKEW_S), ("behind", -_SKEW_S))
    for role in ("broker", "manager", "coordinator", "metadata", "storage", "database")
}
"""By the name of the event."""


@side_event
async def roll_back_disk(site):
    await _roll_back(site, [victim(site)])


@side_event
async def roll_back_disks(site):
    await _roll_back(site, site.cluster.brokers)


async def _roll_back(site, names):
    """Starts brokers on their snapshots.

    A run's first such event takes them under load, and then lets the users go on.
    """
    cluster, snapshots = site.cluster, world.root / "snapshots"
    if not snapshots.exists():
        disks.take_snapshot(snapshots)
        await site.operations_done()
        await for_each(site.lives, Life.work)
    world.note(f"the disks of {names} return to their snapshots")
    with site.harming_disks():
        for name in names:
            cluster.replace_disk(name)
            disks.roll_back(cluster.folder(name), snapshots)
    await cluster.start(*names, patience_s=0)


async def _set_clock(role, skew_s, site):
    """One machine's clock is wrong until the round's recovery. That excuses no loss."""
    cluster, name = site.cluster, role
    if role == "broker":
        name = victim(site)
    elif role == "coordinator":
        name = world.chance.choice(cluster.coordinators)
    world.note(f"the clock of {name} is off by {skew_s} s")
    disks.skip(0)  # What has been written so far gets the right time.
    world.skews_s[DATABASE_HOST if role == "database" else cluster.hosts[name]] = skew_s
    site.clock_lead_s = max(site.clock_lead_s, skew_s)

    async def repair():
        await asyncio.sleep(6)  # The loops that delete also meet what the operations have left.
        world.skews_s.clear()

    site.repairs.append(repair)
    await asyncio.sleep(6)


for _name, _clock in WRONG_CLOCKS.items():
    side_event(partial(_set_clock, *_clock), _name)
