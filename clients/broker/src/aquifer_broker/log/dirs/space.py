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
        that order.

        The smallest logs are never chosen, as long as their total size is negligible: at most a
        tenth of the free space, or a thousandth of the disk. For example, if 10 MB is negligible,
        logs of 2 MB and 5 MB stay, but a third one of 6 MB may be chosen.
        """
        negligible_bytes = max(self.free_bytes // 10, self.total_bytes // 1000)
        # Of two equally large logs the newer must come first, so that it is the one that stays.
        # Reversing a stable descending sort achieves that.
        smallest_first = sorted(sizes, key=sizes.__getitem__, reverse=True)[::-1]
        # Each log -> its size plus the sizes of all smaller logs.
        running_totals = accumulate(sizes[key] for key in smallest_first)
        bytes_with_smaller = dict(zip(smallest_first, running_totals, strict=True))
        to_erase = []
        spare_bytes = self.spare_bytes  # Negative while less than a tenth of the disk is free.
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
