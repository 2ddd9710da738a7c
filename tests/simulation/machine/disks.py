"""Real files with simulated times, locks that end with their process, and power cuts."""

import fcntl
import os
import shutil
import time
from contextlib import suppress

from fixtures.faults.power_cut import PowerCut

from simulation.machine.world import EPOCH_S, world

_REAL_AFTER_S = EPOCH_S + 100_000_000
_flock, _stat = fcntl.flock, os.stat
_syncs = PowerCut()


def skip(seconds):
    """Moves every wall clock at once, the database's and the bucket's too. No timer fires."""
    for path in (world.root / "disks").rglob("*"):
        path.stat()
    world.skipped_s += seconds


def write_back():
    """Flushes every disk, as the kernel does within a minute."""
    _sync(world.root / "disks")


def cut_power(folder):
    """Leaves what has been synced, and some of the rest."""
    left = _syncs.leave(folder, folder.with_suffix(".left"), world.chance)
    shutil.rmtree(folder)
    left.rename(folder)
    _sync(folder)


def take_snapshot(snapshots):
    """Copies every disk as it is at this moment."""
    skip(0)
    shutil.copytree(world.root / "disks", snapshots)


def roll_back(folder, snapshots):
    """Puts the snapshot in the place of a disk that was removed. A disk that was empty then has none."""
    if (snapshots / folder.name).exists():
        shutil.copytree(snapshots / folder.name, folder)
        _sync(folder)


def _sync(folder):
    for path in (folder, *folder.rglob("*")):
        descriptor = os.open(path, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)


def _stamping_stat(path, **options):
    """Gives a file that has changed the time at which that is first noticed."""
    status = _stat(path, **options)
    if status.st_mtime > _REAL_AFTER_S and str(path).startswith(f"{world.root}/disks/"):
        os.utime(path, ns=(time.time_ns(),) * 2)
        return _stat(path, **options)
    return status


def _lock_until_killed(file, operation):
    def unlock():
        with suppress(OSError, ValueError):
            _flock(file, fcntl.LOCK_UN)

    _flock(file, operation)
    if operation & fcntl.LOCK_NB:  # Such locks last as long as their process.
        world.running.resources[file] = unlock


def install():
    os.stat, fcntl.flock = _stamping_stat, _lock_until_killed
    _syncs.__enter__()
