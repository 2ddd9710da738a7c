"""The one way in which Aquifer's processes make a file durable."""

import errno
import fcntl
import os
from pathlib import Path
from typing import Final

_UNSUPPORTED: Final = (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY)


def flush_to_disk(descriptor: int, *, data_only: bool = False) -> None:
    """Makes an open file or directory survive a power failure. Blocks.

    On macOS, `fsync` leaves the data in the drive's cache, so `F_FULLFSYNC` is tried first. Other
    systems, and file systems that lack `F_FULLFSYNC`, use `fsync` or `fdatasync`.

    Args:
        data_only: The file's content and size are enough, without its times.

    Raises:
        OSError: The disk failed.
    """
    if (full_flush := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(descriptor, full_flush)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    # macOS has no `fdatasync`.
    sync = getattr(os, "fdatasync", os.fsync) if data_only else os.fsync
    sync(descriptor)


def flush_path(path: Path) -> None:
    """Opens a file or directory, and makes it survive a power failure. Blocks."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        flush_to_disk(descriptor)
    finally:
        os.close(descriptor)
