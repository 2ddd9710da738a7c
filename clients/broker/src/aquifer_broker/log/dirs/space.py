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
        """Returns the logs to erase so that a tenth of the disk becomes free.

        `sizes` has the size of each log that may be erased, oldest first, and logs are chosen in
        that order. The smallest logs are spared, as long as together they would add at most a tenth
        to the free space, or take at most a thousandth of the disk.
        """
        negligible_bytes = max(self.free_bytes // 10, self.total_bytes // 1000)
        # Reversing a descending sort puts the newer of two equally large logs first.
        smallest_first = sorted(sizes, key=sizes.__getitem__, reverse=True)[::-1]
        bytes_with_smaller = dict(
            zip(smallest_first, accumulate(map(sizes.__getitem__, smallest_first)), strict=True)
        )
        to_erase, spare_bytes = [], self.spare_bytes
        for key in sizes:
            if spare_bytes < 0 and bytes_with_smaller[key] > negligible_bytes:
                to_erase.append(key)
                spare_bytes += sizes[key]
        return to_erase


class Shortage(NamedTuple):
    """Why a log was given up: its disk had no room for its `size_bytes`, or for a small write.

    Attributes:
        may_write: At the last measurement, the disk had room for a small write.
        may_copy: At the last measurement, the disk also had room for `size_bytes`.
    """

    log_dir: LogDir
    size_bytes: int = 0
    may_write: bool = False
    may_copy: bool = False

    def given(self, space: Space) -> Shortage:
        """Returns a copy whose `may_write` and `may_copy` reflect this measurement of the disk."""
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
