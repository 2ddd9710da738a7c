"""The free space of each host's disk, and its limit of open files. Only files on that disk count, and no sockets."""

import builtins
import errno
import io
import os
from collections import defaultdict
from functools import partial

from simulation.machine.world import world

_BLOCKS = 1 << 24

free_shares = {}
"""By host; the default is a half. At 0, writes fail."""
refusers = {}
"""By host, a function that gets the path of each write, and says whether the disk is full at that moment."""
file_limits = {}
"""By host."""
refusals = defaultdict(list)
"""By host, the paths that were open when another first could not be."""
_descriptors = defaultdict(set)


def open_files(process):
    """Returns the paths of the files that a process holds open."""
    return list(map(_path_of, _descriptors[process]))


def _path_of(descriptor):
    return os.path.realpath(f"/proc/self/fd/{descriptor}")


def _is_on_disk(path):
    return str(path).startswith(f"{world.root}/disks/")


def _check_files():
    process = world.running
    if process.host in file_limits and len(_descriptors[process]) >= file_limits[process.host]:
        if not refusals[process.host]:
            refusals[process.host] = open_files(process)
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


def _is_full(path):
    """Whether a write to a file on the running process's disk finds no space."""
    host = world.running.host
    return refusers[host](path()) if host in refusers else free_shares.get(host) == 0


def _no_space():
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _os_open(path, *arguments, real=os.open, **options):
    if not _is_on_disk(path):
        return real(path, *arguments, **options)
    _check_files()
    _descriptors[world.running].add(descriptor := real(path, *arguments, **options))
    return descriptor


def _os_close(descriptor, real=os.close):
    _descriptors[world.running].discard(descriptor)
    real(descriptor)


def _open(path, mode="r", *arguments, real=io.open, **options):
    """On a full disk, a file is created or truncated before its first write fails."""
    if (free_shares or file_limits or refusers) and _is_on_disk(path):
        _check_files()
        if "r" not in mode and _is_full(lambda: str(path)):
            real(path, mode, *arguments, **options).close()
            raise _no_space()
    return real(path, mode, *arguments, **options)


def _limited(write):
    def limited(descriptor, data, *arguments):
        if descriptor in _descriptors[world.running] and _is_full(partial(_path_of, descriptor)):
            if refusers or world.chance.random() < 0.7:
                raise _no_space()
            # The file's last block has room for a part.
            is_vector = isinstance(data, list | tuple)
            data = [b"".join(data)[:70]] if is_vector else data[:70]
        return write(descriptor, data, *arguments)

    return limited


def _statvfs(_path):
    free = int(_BLOCKS * free_shares.get(world.running.host, 0.5))
    return os.statvfs_result((4096, 4096, _BLOCKS, *[free] * 7))


def install():
    os.open, os.close, os.statvfs = _os_open, _os_close, _statvfs
    builtins.open = io.open = _open
    os.write, os.pwrite, os.pwritev = map(_limited, (os.write, os.pwrite, os.pwritev))
