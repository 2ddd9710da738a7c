"""Tunes Python's garbage collector to skip long-lived objects."""

import gc
from typing import Final

_YOUNG_OBJECTS: Final = 20_000


def spare_what_was_loaded() -> None:
    """Leaves everything that exists now out of every collection to come: modules and classes are never garbage.

    Once per process, when its imports are done; what becomes garbage of it later is not found.
    """
    gc.freeze()


def collect_less_often() -> None:
    """Lets some 20,000 young objects gather before they are looked at, instead of 700.

    For processes whose RPCs are many and small: those in flight hold thousands of objects that reference counts free a moment
    later, and looking at them anew all the time took a tenth of the processor time. Not for those whose objects hold large
    buffers: a cycle of such ones would keep its memory for longer. Idempotent.
    """
    gc.set_threshold(_YOUNG_OBJECTS, *gc.get_threshold()[1:])
