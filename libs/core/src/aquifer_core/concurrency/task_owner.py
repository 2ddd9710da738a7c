"""Owns tasks that outlive the call which started them."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any


class TaskOwner:
    """Holds references to running tasks, so that they stay alive until they end or are cancelled.

    Unlike in a `TaskGroup`, the failure of one task does not cancel the others.

    `on_failure` receives the exception of each failed task. Without that callback, asyncio logs an
    exception that nobody retrieves.
    """

    def __init__(self, on_failure: Callable[[BaseException], object] | None = None) -> None:
        self._on_failure = on_failure
        self._tasks: set[asyncio.Task[Any]] = set()
        self._is_closed = False

    def __len__(self) -> int:
        return len(self._tasks)

    def start[T](
        self, work: Coroutine[Any, Any, T], if_cancelled: Callable[[], None] | None = None
    ) -> asyncio.Task[T]:
        """Runs `work` in a new task, and returns the task. After `close`, it is cancelled at once.

        `if_cancelled` is called if the task ends by cancellation. Unlike a handler inside `work`,
        it also runs if the task is cancelled before `work` has begun.
        """

        def ended(task: asyncio.Task[T]) -> None:
            self._tasks.discard(task)
            if task.cancelled():
                if if_cancelled is not None:
                    if_cancelled()
            elif self._on_failure is not None and (error := task.exception()) is not None:
                self._on_failure(error)

        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(ended)
        if self._is_closed:
            task.cancel()
        return task

    async def drain(self, timeout_s: float | None = None) -> None:
        """Waits for the running tasks without cancelling them."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout_s)

    async def cancel(self) -> None:
        """Cancels the running tasks and waits for them. Tasks that start later run as usual."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def close(self) -> None:
        """Cancels the running tasks and every task that starts later, and waits until none is left."""
        self._is_closed = True
        await self.cancel()
        while self._tasks:
            await self.drain()
