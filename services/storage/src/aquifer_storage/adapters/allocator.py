"""Tunes the allocator to keep process memory close to the configured budgets."""

import ctypes
import sys
from typing import Any, Final

_M_ARENA_MAX: Final = -8
_ARENAS: Final = 2


def share_heaps() -> None:
    """Limits glibc to two malloc arenas; a no-op with other C libraries.

    With an arena per thread, buffers passed between threads are retained in many arenas: copying a
    512 MiB segment used 75 MiB more. Call this before starting threads.
    """
    if sys.platform != "linux":
        return
    mallopt: Any = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_ARENA_MAX, _ARENAS)
