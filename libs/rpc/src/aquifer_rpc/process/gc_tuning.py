"""Tunes Python's garbage collector to skip long-lived objects."""

import gc
from typing import Final

_YOUNG_OBJECTS: Final = 20_000


def spare_what_was_loaded() -> None:
    """Excludes all existing objects, mostly modules and classes, from future garbage collections.

    Call once per process, after imports. Cycles among these objects are never collected.
    """
    gc.freeze()


def collect_less_often() -> None:
    """Raise the young-generation threshold from 700 to about 20,000 objects.

    For processes with many small RPCs, where repeatedly scanning short-lived objects took a tenth of the CPU
    time. Unsuitable if objects hold large buffers, since cycles would keep that memory longer. Idempotent.
    """
    gc.set_threshold(_YOUNG_OBJECTS, *gc.get_threshold()[1:])
