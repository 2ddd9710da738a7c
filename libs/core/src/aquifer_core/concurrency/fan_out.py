"""Ways to run calls concurrently, which differ in what a failure does.

All raise the failure itself, not an exception group.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterable


async def gather_all[T](calls: Iterable[Awaitable[T]]) -> list[T]:
    """Runs all calls to their end, then returns the results in order or raises the first failure in that order."""
    results = []
    for outcome in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results


async def together[T, R](background: Coroutine[None, None, T], here: Awaitable[R]) -> tuple[T, R]:
    """Awaits `background` in a new task and `here` in this task, and returns both results.

    When one fails, the other is cancelled. An asynchronous generator that holds context variables
    must always be advanced by the same task, so advance it in `here`.
    """
    try:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(background)
            result = await here
    except BaseExceptionGroup as failures:
        raise failures.exceptions[0] from None
    return task.result(), result


async def in_order[T, R](
    items: AsyncIterator[T], work: Callable[[T], Coroutine[None, None, R]], at_once: int
) -> AsyncGenerator[R]:
    """Processes up to `at_once` items concurrently and yields the results in order.

    Closing the generator, or the first failure, cancels the work in flight.
    """
    running: deque[asyncio.Task[R]] = deque()
    try:
        async for item in items:
            running.append(asyncio.create_task(work(item)))
            if len(running) == at_once:
                # The oldest task is removed only afterwards, so that `finally` still covers it.
                yield await running[0]
                running.popleft()
        while running:
            yield await running[0]
            running.popleft()
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
