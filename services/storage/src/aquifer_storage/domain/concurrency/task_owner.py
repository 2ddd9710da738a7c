"""Owns tasks that outlive the call which began them."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

_T = TypeVar("_T")


class TaskOwner:
    """Holds references to running tasks, and cancels them on close."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def __len__(self) -> int:
        return len(self._tasks)

    def start(
        self, work: Coroutine[None, None, _T], if_cancelled: Callable[[], None] | None = None
    ) -> asyncio.Task[_T]:
        """Begin work; unless the caller takes its result, it must not raise anything but cancellation.

        Args:
            if_cancelled: called on cancellation, even if the task never started and so ran no
                cleanup.
        """

        def ended(task: asyncio.Task[_T]) -> None:
            self._tasks.discard(task)
            if task.cancelled() and if_cancelled is not None:
                if_cancelled()

        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(ended)
        return task

    async def close(self) -> None:
        """Cancel the remaining tasks and wait for them."""
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def drain(self) -> None:
        """Wait for the remaining tasks without cancelling them."""
        await asyncio.gather(*self._tasks, return_exceptions=True)
