"""Repeats a stalled write of an object under its second name.

A store may make a second request for the same name wait for the stalled one, as MinIO does.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from statistics import median
from typing import Final

from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError

# The storage service's own repeat of a WAL file, which leaves no second object, has normally ended by then.
_MIN_DELAY_S: Final = 1.0
_DELAY_MEDIANS: Final = 4
_SAMPLES: Final = 16
_MAX_TOKENS: Final = 5.0
_TOKENS_PER_OBJECT: Final = 0.04


class WriteRepeater[Name]:
    """Runs the writes of one writer as tasks of `tasks`, and repeats those that stall.

    Repeats are limited by a token bucket. Each object earns a fraction of a token and a repeat
    costs a whole one, so a store that is slow as a whole gets little extra load.
    """

    def __init__(self, tasks: TaskOwner) -> None:
        self._tasks = tasks
        self._now_s = asyncio.get_running_loop().time
        self._durations_s: deque[float] = deque(maxlen=_SAMPLES)
        self._tokens = _MAX_TOKENS

    async def run(
        self,
        write: Callable[[Name], Awaitable[None]],
        name: Name,
        second_name: Name,
        running: list[asyncio.Task[Name | Exception]],
        may_repeat: Callable[[], bool] = lambda: True,
    ) -> Name:
        """Stores an object, and returns the name that was stored first.

        A write is late after `_DELAY_MEDIANS` times the median duration of recent writes, and at
        least `_MIN_DELAY_S`. It is then repeated once under `second_name`, if a token is available.

        Args:
            write: Stores the object under a name, within a deadline.
            name: The name to try first.
            second_name: The name for a repeat.
            running: An empty list, which receives the tasks of the attempts. If the write was
                repeated, the slower attempt may still be in this list on return.
            may_repeat: Whether a late write may have stalled. It is polled until it returns true or
                the write ends.

        Raises:
            AquiferError: The last attempt failed. Both names may or may not exist.
            TimeoutError: The last attempt timed out, with the same consequence.
        """
        self._tokens = min(self._tokens + _TOKENS_PER_OBJECT, _MAX_TOKENS)
        delay_s = max(_MIN_DELAY_S, _DELAY_MEDIANS * median(self._durations_s or [0]))
        running.append(self._tasks.start(self._attempt(write, name)))
        # Wait until the first attempt ends, or until it is late and `may_repeat` agrees.
        ended, _ = await asyncio.wait(running, timeout=delay_s)
        while not (ended or may_repeat()):
            ended, _ = await asyncio.wait(running, timeout=_MIN_DELAY_S / 4)
        if not ended and self._tokens >= 1:
            self._tokens -= 1
            running.append(self._tasks.start(self._attempt(write, second_name)))
        # Take the attempts as they end. The first success wins, and an error is raised only if no
        # other attempt remains.
        while True:
            if not ended:
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            first = next(attempt for attempt in running if attempt.done())
            running.remove(first)
            result = first.result()
            if not isinstance(result, Exception):
                return result
            if not running:
                raise result

    async def _attempt(
        self, write: Callable[[Name], Awaitable[None]], name: Name
    ) -> Name | Exception:
        """Writes the object, and returns its name on success or the error on failure."""
        started_s = self._now_s()
        try:
            await write(name)
        except (AquiferError, TimeoutError) as error:
            return error
        self._durations_s.append(self._now_s() - started_s)
        return name
