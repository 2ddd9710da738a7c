"""Runs two awaitables concurrently and propagates errors unwrapped."""

import asyncio
from collections.abc import Awaitable, Coroutine
from typing import TypeVar

A = TypeVar("A")
B = TypeVar("B")


async def together(aside: Coroutine[None, None, A], here: Awaitable[B]) -> tuple[A, B]:
    """Awaits `here` in this task and `aside` in another one; when one fails the other is cancelled.

    An asynchronous generator that holds context variables must be advanced by one task, so advance it in `here`.

    Raises:
        Exception: the first failure.
    """
    try:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(aside)
            result = await here
    except BaseExceptionGroup as failures:
        raise failures.exceptions[0] from None
    return task.result(), result
