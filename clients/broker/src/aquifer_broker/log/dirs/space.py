"""The free space of a disk, and which logs of deleted topics are worth giving up for more."""

import shutil
from collections.abc import Mapping
from itertools import accumulate
from pathlib import Path
from typing import Final, NamedTuple

from aquifer_rpc.process.paths import exists

from aquifer_broker.log.dirs.log_dir import LogDir

_WRITE_BYTES: Final = 16 << 20  # enough to close a log, or to recover its indexes


class Space(NamedTuple):
    """The size and the free space of a disk."""

    total_bytes: int
    free_bytes: int

    @property
    def spare_bytes(self) -> int:
        """The free space beyond a tenth of the disk. If it is negative, the disk is nearly full."""
        return self.free_bytes - self.total_bytes // 10

    @property
    def is_full(self) -> bool:
        """Whether a small write may fail, which would take the log dir offline."""
        return self.free_bytes < min(self.total_bytes // 1000, _WRITE_BYTES)

    def worth_erasing[K](self, sizes: Mapping[K, int]) -> list[K]:
        """Returns the first of these logs that must go for a tenth of the disk to be free.

        The smallest stay, as long as together they would add at most a tenth to the free space, or
        take at most a thousandth of the disk.
        """
        useless_bytes = max(self.free_bytes // 10, self.total_bytes // 1000)
        by_size = sorted(sizes, key=sizes.__getitem__, reverse=True)[::-1]  # the newer one first
        sums = dict(zip(by_size, accumulate(map(sizes.__getitem__, by_size)), strict=True))
        chosen, spare_bytes = [], self.spare_bytes
        for key in sizes:
            if spare_bytes < 0 and sums[key] > useless_bytes:
                chosen.append(key)
                spare_bytes += sizes[key]
        return chosen


class Shortage(NamedTuple):
    """Why a log was given up: its disk had no room for its `size_bytes`, or for a small write.

    The flags are from the last look.
    """

    log_dir: LogDir
    size_bytes: int = 0
    may_write: bool = False
    may_copy: bool = False

    def given(self, space: Space) -> Shortage:
        """Returns it with the flags that this space allows."""
        fits = self.size_bytes <= max(0, space.spare_bytes)
        return self._replace(may_write=not space.is_full, may_copy=fits and not space.is_full)


def space_of(path: Path) -> Space:
    """Measures the disk of a log dir. One that fails counts as neither nearly full nor full. Blocks."""
    try:
        return Space((usage := shutil.disk_usage(path)).total, usage.free)
    except OSError:
        return Space(0, 0)


def is_writable(path: Path) -> bool:
    """Whether a directory exists, and a small write there cannot fill its disk, which would take
    the log dir offline. Blocks.
    """
    return exists(path) and not space_of(path).is_full
