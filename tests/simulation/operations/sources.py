"""What happens to the source of the links.

It is one broker with its own metadata service, and is whole again after the round.
"""

import asyncio
import shutil
from contextlib import contextmanager

from simulation.life import for_each
from simulation.machine import disks
from simulation.machine.world import world
from simulation.model import excuses
from simulation.model.ledger import Copy, Medium
from simulation.operations.registry import side_event
from simulation.places import Places
from simulation.users.client import failure_of

_BROKER = "broker-1"
_COPYING_S = 6
"""Within this time, a link has copied a write."""


def _until_recovery(site):
    site.repairs.append(lambda: site.source.start(*site.source.names))


async def _write(site):
    lives = [each for each in site.lives if each.is_linked]
    await for_each(lives, lambda life: failure_of(life.write(), 3))


async def _write_past_copies(site):
    """Leaves records that the links have copied, and later ones that they may lack."""
    await _write(site)
    await asyncio.sleep(_COPYING_S)
    if world.chance.random() < 0.5:
        await _write(site)


@contextmanager
def _harming_source(site, *, is_power_cut=False):
    """Tells the model which records the block, which must not wait, destroys at the source before
    their copies have them.
    """
    on_source, places = frozenset([Copy(Medium.DISK, "the source")]), Places(site.source)

    def survey(log):
        return {
            record: copies | on_source if places.is_on_disk(log, record.token) else copies
            for record, copies in site.places.survey(log).items()
        }

    logs = [life.log for life in site.lives if life.is_linked]
    with excuses.disaster(logs, survey, is_power_cut=is_power_cut):
        yield


@side_event
async def crash_source(site):
    await _write(site)
    site.source.kill(_BROKER)
    await site.source.start(_BROKER, patience_s=0)
    _until_recovery(site)


@side_event
async def stop_source(site):
    await _write(site)
    await site.source.stop(_BROKER)
    _until_recovery(site)


@side_event
async def stop_source_metadata(site):
    """The broker goes on until its lease expires. It can change no ACL and store no group's offset."""
    await _write(site)
    site.source.kill("metadata")
    _until_recovery(site)


@side_event
async def cut_off_source(site):
    """Its clients and the operator still reach it, and the manager does not."""
    pair = site.source.hosts[_BROKER], site.cluster.hosts["manager"]
    world.cut([pair, pair[::-1]])
    await _write(site)


@side_event
async def cut_source_power(site):
    """Its logs can lose their tails, and it starts again at once."""
    with _harming_source(site, is_power_cut=True):
        site.source.cut_power(_BROKER)
    await site.source.start(_BROKER, patience_s=0)
    _until_recovery(site)


@side_event
async def lose_source_tail(site):
    """Its disk returns to a snapshot, and new records take the offsets of copied ones under a new leader epoch."""
    await _go_back(site, with_database=False)


@side_event
async def restore_source(site):
    """Its disk and its database return to a backup, so the new records also have the former leader epoch."""
    await _go_back(site, with_database=True)


async def _go_back(site, *, with_database):
    source, snapshots, backup = site.source, world.root / "of-source", world.root / "source-backup"
    shutil.rmtree(snapshots, ignore_errors=True)
    disks.take_snapshot(snapshots)
    if with_database:
        source.database.back_up(backup)
        await source.stop(_BROKER)  # The epoch of this start is given again.
        await source.start(_BROKER)
    await _write_past_copies(site)
    # The links must first look when the source has passed the ends of their copies again.
    pair = source.hosts[_BROKER], site.cluster.hosts["manager"]
    world.cut([pair, pair[::-1]])
    with _harming_source(site):
        source.replace_disk(_BROKER)
        disks.roll_back(source.folder(_BROKER), snapshots)
    if with_database:
        source.kill(*source.names)
        source.database.restore(backup)
    await source.start(*source.names)
    await asyncio.sleep(12)  # The former lease expires.
    for _ in range(3):
        await _write(site)
    world.heal()
