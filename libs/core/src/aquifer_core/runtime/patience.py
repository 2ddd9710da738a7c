"""Waits for work that another process does."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from aquifer_core.runtime.backoff import Backoff

_PATIENCE_S: Final = 30.0
_POLLS: Final = Backoff.between(0.05, 1.0)


async def while_it_changes[T](look: Callable[[], Awaitable[T]]) -> T:
    """Polls `look` for the remaining work until it is empty, or unchanged for half a minute.

    Returns the last result of `look`.
    """
    now_s, polls = asyncio.get_running_loop().time, 0
    remaining, changed_s = await look(), now_s()
    while remaining and now_s() - changed_s < _PATIENCE_S:
        polls += 1
        await asyncio.sleep(_POLLS.delay_s(polls))
        if (latest := await look()) != remaining:
            remaining, changed_s = latest, now_s()
    return remaining
