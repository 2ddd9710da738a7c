"""Tunes Python's garbage collector to skip long-lived objects.

Only a service without large buffers should raise the threshold of the young generation, because one
cycle can hold megabytes.
"""

import asyncio
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_YOUNG_OBJECTS: Final = 20_000
_BURST_OBJECTS: Final = 200_000


@contextmanager
def loading() -> Iterator[None]:
    """Pauses garbage collection during a program's imports, and freezes the loaded objects afterwards.

    Imports leave next to no garbage, and collection would take a third of their time.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        spare_what_was_loaded()
        if was_enabled:
            gc.enable()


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


@contextmanager
def collecting_at_intervals(interval_s: float = 1.0) -> Iterator[None]:
    """Limits garbage collection to once per interval, unless `_BURST_OBJECTS` objects pile up.

    Enter this context on the event loop. After each collection the threshold is raised, and a timer
    restores it.

    This suits processes whose requests have thousands of objects and large buffers. With the
    default thresholds, scanning the requests in flight took a quarter of a busy broker's CPU time.
    A higher threshold alone would let reference cycles keep their buffers for any length of time.
    """
    loop, usual_thresholds = asyncio.get_running_loop(), gc.get_threshold()
    timer: asyncio.TimerHandle

    def raise_threshold(phase: str, _info: dict[str, int]) -> None:
        if phase == "stop":  # A collection has just ended.
            gc.set_threshold(_BURST_OBJECTS, *usual_thresholds[1:])

    def restore_threshold() -> None:
        nonlocal timer
        gc.set_threshold(*usual_thresholds)
        timer = loop.call_later(interval_s, restore_threshold)

    timer = loop.call_later(interval_s, restore_threshold)
    gc.callbacks.append(raise_threshold)
    try:
        yield
    finally:
        timer.cancel()
        gc.callbacks.remove(raise_threshold)
        gc.set_threshold(*usual_thresholds)
