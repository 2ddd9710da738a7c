"""Waits for work that another process does."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from aquifer_core.runtime.backoff import Backoff

_PATIENCE_S: Final = 30.0
_POLLS: Final = Backoff.between(0.05, 1.0)


async def while_it_changes[T](look: Callable[[], Awaitable[T]]) -> T:
    """Asks what is left until nothing is, or until the answer has been the same for half a minute.

    Returns the last answer.
    """
    now_s, turn = asyncio.get_running_loop().time, 0
    left, changed_s = await look(), now_s()
    while left and now_s() - changed_s < _PATIENCE_S:
        await asyncio.sleep(_POLLS.delay_s(turn := turn + 1))
        if (found := await look()) != left:
            left, changed_s = found, now_s()
    return left
