"""Tunes glibc's allocator to reuse message buffers instead of returning them to the kernel."""

import ctypes
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_KEPT_BYTES: Final = 64 * 1024 * 1024
# Above the largest message, so that messages are allocated on the heap and memory is reused.
_MMAP_BYTES: Final = 8 * 1024 * 1024


def keep_freed_memory() -> bool:
    """Makes glibc allocate messages on the heap, and keep up to 64 MiB of freed memory for reuse.

    With glibc's defaults, streams of 1 MiB messages fault their pages in again for each message. In
    a measurement, that cost two thirds of the CPU time and of the throughput. Call this once, when
    the process starts; a further call does no harm.

    Returns:
        Whether the settings were applied. They are not without glibc.
    """
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except OSError, AttributeError, TypeError:
        return False
    mallopt.argtypes = (ctypes.c_int, ctypes.c_int)
    mallopt.restype = ctypes.c_int
    return bool(mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES) and mallopt(_M_MMAP_THRESHOLD, _MMAP_BYTES))
