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
    """Pauses collection during a program's imports, which leave next to no garbage.

    It would take a third of their time.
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
    """Allows one collection per interval, unless objects pile up. Enter it on the event loop.

    For processes whose requests have thousands of objects and large buffers. With the default
    thresholds, scanning those in flight took a quarter of a busy broker's CPU time. A higher
    threshold alone would let cycles keep their buffers for any length of time.
    """
    loop, usual = asyncio.get_running_loop(), gc.get_threshold()
    timer: asyncio.TimerHandle

    def pause(phase: str, _info: dict[str, int]) -> None:
        if phase == "stop":
            gc.set_threshold(_BURST_OBJECTS, *usual[1:])

    def allow() -> None:
        nonlocal timer
        gc.set_threshold(*usual)
        timer = loop.call_later(interval_s, allow)

    timer = loop.call_later(interval_s, allow)
    gc.callbacks.append(pause)
    try:
        yield
    finally:
        timer.cancel()
        gc.callbacks.remove(pause)
        gc.set_threshold(*usual)
