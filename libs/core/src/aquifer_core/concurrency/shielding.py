"""Waits for work that outlives a cancelled caller."""

import asyncio


async def shielded[T](future: asyncio.Future[T]) -> T:
    """Returns the result of the future. Cancelling the caller does not cancel the future.

    `asyncio.shield` logs a failure that follows the cancellation as an error, even if the future's owner handles it.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()
