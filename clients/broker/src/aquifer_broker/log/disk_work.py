"""Runs blocking disk I/O outside the event loop."""

import asyncio
from collections.abc import Callable
from functools import partial

from aquifer_core.concurrency.shielding import shielded


async def on_disk[T](work: Callable[..., T], *args: object) -> T:
    """Runs work in a thread and waits for it to finish, even if the caller is cancelled.

    A thread cannot be interrupted, and returning early would allow concurrent access to its files.

    Raises:
        OSError: The work failed.
        CancelledError: The caller was cancelled. If the work has failed too, its error is attached
            as the cause, so that the log dir's guard still sees it. A disk reports a failed write
            only once, so that error must not be lost.
    """
    future = asyncio.get_running_loop().run_in_executor(None, partial(work, *args))
    try:
        return await shielded(future)
    except asyncio.CancelledError as cancelled:
        while not future.done():
            try:
                await asyncio.wait([future])
            except asyncio.CancelledError:
                continue  # Further cancellations must not end the wait either.
        raise cancelled from (None if future.cancelled() else future.exception())
